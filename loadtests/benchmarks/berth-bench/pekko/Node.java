package counters;

import static org.apache.pekko.http.javadsl.server.PathMatchers.segment;

import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.ObjectMapper;

import org.apache.pekko.actor.typed.ActorRef;
import org.apache.pekko.actor.typed.ActorSystem;
import org.apache.pekko.actor.typed.javadsl.Behaviors;
import org.apache.pekko.cluster.sharding.ShardRegion;
import org.apache.pekko.cluster.sharding.typed.javadsl.ClusterSharding;
import org.apache.pekko.cluster.sharding.typed.javadsl.Entity;
import org.apache.pekko.http.javadsl.Http;
import org.apache.pekko.http.javadsl.model.ContentTypes;
import org.apache.pekko.http.javadsl.model.HttpResponse;
import org.apache.pekko.http.javadsl.model.StatusCodes;
import org.apache.pekko.http.javadsl.server.AllDirectives;
import org.apache.pekko.http.javadsl.server.Route;
import org.apache.pekko.http.javadsl.unmarshalling.Unmarshaller;
import org.apache.pekko.japi.function.Function;
import org.apache.pekko.pattern.Patterns;

import java.lang.management.ManagementFactory;
import java.time.Duration;

/** A node of the cluster. It hosts counters, and serves the measured part of Berth's API for all of them. */
public final class Node extends AllDirectives {
    private static final int NODES = 3;
    private static final Duration TIMEOUT = Duration.ofSeconds(5);
    private static final ObjectMapper JSON = new ObjectMapper();

    private final ActorSystem<Void> system = ActorSystem.create(Behaviors.empty(), "counters");
    private final ClusterSharding sharding = ClusterSharding.get(system);

    private record Addition(long by) {}

    private record Value(long value) {}

    private record Answer(String kind, String id, long version, Value state) {}

    public static void main(String[] arguments) {
        try {
            new Node().serve(Integer.getInteger("counters.port"));
        } catch (Throwable failure) {
            // Pekko's threads would keep the JVM running, and the benchmark waiting.
            failure.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }

    private void serve(int port) {
        sharding.init(Entity.of(Counter.KEY, entity -> new Counter(entity.getEntityId())));
        Route routes = concat(
                pathPrefix(segment("v1").slash("entities").slash("counter").slash(segment()), this::counter),
                path("readyz", this::ready),
                path("shards", this::shardCount),
                path("heap", this::liveHeapBytes));
        Http.get(system).newServerAt("127.0.0.1", port).bind(routes).whenComplete((binding, failure) -> {
            if (failure == null) {
                binding.addToCoordinatedShutdown(TIMEOUT, system);
            } else {
                system.log().error("cannot listen on port {}", port, failure);
                system.terminate();
            }
        });
    }

    private Route counter(String id) {
        return concat(
                get(() -> pathEnd(() -> ask(id, Counter.Get::new))),
                post(() -> path("add", () -> entity(Unmarshaller.entityToString(), body -> add(id, body)))));
    }

    private Route add(String id, String body) {
        try {
            long by = JSON.readValue(body, Addition.class).by();
            return ask(id, replyTo -> new Counter.Add(by, replyTo));
        } catch (JsonProcessingException error) {
            return complete(StatusCodes.BAD_REQUEST, error.getOriginalMessage());
        }
    }

    private Route ask(String id, Function<ActorRef<Counter.State>, Counter.Command> command) {
        return completeWithFuture(sharding.entityRefFor(Counter.KEY, id).ask(command, TIMEOUT).thenApply(state -> answer(id, state)));
    }

    private static HttpResponse answer(String id, Counter.State state) {
        try {
            byte[] body = JSON.writeValueAsBytes(new Answer("counter", id, state.version(), new Value(state.value())));
            return HttpResponse.create().withEntity(ContentTypes.APPLICATION_JSON, body);
        } catch (JsonProcessingException error) {
            throw new IllegalStateException(error);
        }
    }

    /** Ready once all nodes have registered with the coordinator, so that shards are spread evenly from the start. */
    private Route ready() {
        return askRegion(ShardRegion.getCurrentRegionsInstance(), answer -> {
            boolean isComplete = ((ShardRegion.CurrentRegions) answer).getRegions().size() >= NODES;
            return complete(isComplete ? StatusCodes.OK : StatusCodes.SERVICE_UNAVAILABLE);
        });
    }

    private Route shardCount() {
        return askRegion(
                ShardRegion.getRegionStatsInstance(),
                answer -> complete(Integer.toString(((ShardRegion.ShardRegionStats) answer).getStats().size())));
    }

    private Route askRegion(Object question, java.util.function.Function<Object, Route> then) {
        var region = org.apache.pekko.cluster.sharding.ClusterSharding.get(system).shardRegion(Counter.KEY.name());
        return onSuccess(Patterns.ask(region, question, TIMEOUT), then);
    }

    /** Collects first, so that garbage does not count as the entities' memory. */
    private Route liveHeapBytes() {
        System.gc();
        return complete(Long.toString(ManagementFactory.getMemoryMXBean().getHeapMemoryUsage().getUsed()));
    }
}
