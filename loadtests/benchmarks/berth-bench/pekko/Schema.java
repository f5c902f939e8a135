package counters;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.sql.DriverManager;
import java.sql.SQLException;

/** Creates the tables and indexes that come with the JDBC plugin, in the database whose URL is the argument. */
public final class Schema {
    private Schema() {}

    public static void main(String[] arguments) throws IOException, SQLException {
        try (var script = Schema.class.getResourceAsStream("/schema/postgres/postgres-create-schema.sql");
                var connection = DriverManager.getConnection(arguments[0]);
                var statement = connection.createStatement()) {
            // One by one, because an index is created concurrently.
            for (String sql : new String(script.readAllBytes(), StandardCharsets.UTF_8).split(";")) {
                statement.execute(sql);
            }
        }
    }
}
