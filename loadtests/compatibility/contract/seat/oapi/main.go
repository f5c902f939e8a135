// Holds a seat at each URL with the client that oapi-codegen writes, and edits a child.
package main

import (
	"context"
	"log"
	"os"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	for _, url := range os.Args[1:] {
		client, ctx := must(NewClientWithResponses(url)), context.Background()
		held := must(client.SeatHoldWithResponse(ctx, "a1", nil, SeatHold{Guest: "ann"}))
		must(client.OrgRenameWithResponse(ctx, "acme", nil, OrgRename{Name: "Acme"}))
		edited := must(client.OrgIssueEditWithResponse(ctx, "acme", "17", nil, OrgIssueEdit{Title: "Login"}))
		if held.JSON200 == nil || *held.JSON200.State.Until < 1<<32 || edited.JSON200 == nil || edited.JSON200.Id != "acme/17" {
			log.Fatalf("%s %s", held.Body, edited.Body)
		}
	}
}
