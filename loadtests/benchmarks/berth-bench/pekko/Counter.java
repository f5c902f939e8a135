package counters;

import org.apache.pekko.actor.typed.ActorRef;
import org.apache.pekko.actor.typed.SupervisorStrategy;
import org.apache.pekko.cluster.sharding.typed.javadsl.EntityTypeKey;
import org.apache.pekko.persistence.typed.PersistenceId;
import org.apache.pekko.persistence.typed.javadsl.CommandHandler;
import org.apache.pekko.persistence.typed.javadsl.EventHandler;
import org.apache.pekko.persistence.typed.javadsl.EventSourcedBehavior;
import org.apache.pekko.persistence.typed.javadsl.RetentionCriteria;

import java.time.Duration;

/** An event-sourced counter, like Berth's kind of that name. It answers a command once the event is durable. */
public final class Counter extends EventSourcedBehavior<Counter.Command, Counter.Added, Counter.State> {
    static final EntityTypeKey<Command> KEY = EntityTypeKey.create(Command.class, "counter");

    /** Marks what is stored or sent between nodes. */
    public interface Serialized {}

    public interface Command extends Serialized {}

    public record Add(long by, ActorRef<State> replyTo) implements Command {}

    public record Get(ActorRef<State> replyTo) implements Command {}

    public record Added(long by) implements Serialized {}

    public record State(long version, long value) implements Serialized {}

    Counter(String id) {
        super(
                PersistenceId.of(KEY.name(), id),
                SupervisorStrategy.restartWithBackoff(Duration.ofMillis(200), Duration.ofSeconds(5), 0.1));
    }

    @Override
    public State emptyState() {
        return new State(0, 0);
    }

    @Override
    public CommandHandler<Command, Added, State> commandHandler() {
        return newCommandHandlerBuilder()
                .forAnyState()
                .onCommand(Add.class, add -> Effect().persist(new Added(add.by())).thenReply(add.replyTo(), state -> state))
                .onCommand(Get.class, (state, get) -> Effect().reply(get.replyTo(), state))
                .build();
    }

    @Override
    public EventHandler<State, Added> eventHandler() {
        return (state, added) -> new State(state.version() + 1, state.value() + added.by());
    }

    /** Commands wait while a snapshot is saved, so snapshots are rare. */
    @Override
    public RetentionCriteria retentionCriteria() {
        return RetentionCriteria.snapshotEvery(1000, 2);
    }
}
