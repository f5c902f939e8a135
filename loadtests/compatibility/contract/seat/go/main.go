// Holds a seat at each URL with the client that openapi-generator writes for Go, and edits a child.
package main

import (
	"context"
	"log"
	"net/http"
	"os"

	// The generator's default name of the module that this file is copied into.
	api "github.com/GIT_USER_ID/GIT_REPO_ID"
)

func must[T any](value T, _ *http.Response, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	for _, url := range os.Args[1:] {
		configuration := api.NewConfiguration()
		configuration.Servers = api.ServerConfigurations{{URL: url}}
		client, ctx := api.NewAPIClient(configuration), context.Background()
		held := must(client.SeatAPI.SeatHold(ctx, "a1").SeatHold(api.SeatHold{Guest: "ann"}).Execute())
		added := must(client.TallyAPI.TallyAdd(ctx, "a").TallyAdd(api.TallyAdd{By: 2}).Execute())
		must(client.OrgAPI.OrgRename(ctx, "acme").OrgRename(api.OrgRename{Name: "Acme"}).Execute())
		edited := must(client.OrgIssueAPI.OrgIssueEdit(ctx, "acme", "17").OrgIssueEdit(api.OrgIssueEdit{Title: "Login"}).Execute())
		if held.State.GetUntil() < 1<<32 || added.GetReply() != 2 || edited.Id != "acme/17" {
			log.Fatal(held, added, edited)
		}
		first := api.SeatCreationBody{SeatHold: &api.SeatHold{Guest: "bob"}}
		created := must(client.SeatAPI.CreateEntitySeat(ctx).Command("hold").SeatCreationBody(first).Execute())
		found := must(client.SeatAPI.ListEntitiesSeat(ctx).Where([]string{"guest:eq:bob"}).Include([]string{"state"}).Execute())
		history := must(client.SeatAPI.GetHistorySeat(ctx, created.Id).Upcast(true).Execute())
		if found.Entities[0].State.GetGuest() != "bob" || history.Events[0].SeatHeldStoredEvent.Data.Guest != "bob" {
			log.Fatal(found, history)
		}
	}
}
