import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.openapitools.client.*;
import org.openapitools.client.api.*;
import org.openapitools.client.model.*;

/** Checks what the manual's page for Java says besides its example. It takes the URL of a later release, and a folder of kinds. */
public final class Check {
  public static void main(String[] arguments) throws Exception {
    require(hold(new ApiClient().setBasePath(arguments[0])).getState().getUntil() > 1L << 32, "a seat with a new field is read");
    try (var berth = new Berth(arguments[1])) {
      var client = new ApiClient().setBasePath(berth.url);
      hold(client);
      berth.advance(Duration.ofSeconds(21));
      require(hold(client).getVersion() == 3, "the clock ends a hold");
      sendNulls(client);
    }
    var keys = new ArrayList<String>();
    var forbidden = new ApiException("", 403, Map.of("content-type", List.of("application/problem+json")),
        "{\"retry\":false,\"outcome\":\"not-applied\"}");
    try {
      Retry.command("k", key -> {
        keys.add(key);
        throw keys.size() == 1 ? new ApiException("lost") : forbidden;
      });
    } catch (Retry.UnknownOutcome expected) {
      require(keys.equals(List.of("k", "k")), "a lost attempt is repeated with its key");
    }
    System.exit(0);
  }

  static SeatOutcome hold(ApiClient client) throws ApiException {
    return new SeatApi(client).seatHold("a1", new SeatHold().guest("ann"), null, null, null, null, null, null, null, null, null, null);
  }

  static void sendNulls(ApiClient client) throws ApiException {
    new OrgApi(client).orgRename("acme", new OrgRename().name("Acme"), null, null, null, null, null, null, null, null, null, null);
    byte[] json = "{\"title\":\"Login\",\"assignee\":null}".getBytes();
    new EntitiesApi(client).runCommand("org.issue", "acme/17", "edit", null, null, null, null, null, null, null, null, null, null, json);
    JSON.setGson(JSON.getGson().newBuilder().serializeNulls().create());
    var edit = new OrgIssueEdit().title("Logout");
    var edited = new OrgIssueApi(client).orgIssueEdit("acme", "17", edit, null, null, null, null, null, null, null, null, null, null);
    require(edited.getVersion() == 2, "nulls are sent");
  }

  static void require(boolean holds, String what) {
    if (!holds) throw new AssertionError(what);
  }
}
