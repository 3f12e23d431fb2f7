import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;

/** The lab's client for pgJDBC: Client MODE QUERY. See tests/src/cases/proxy/drivers.rs. */
final class Client {
    public static void main(String[] arguments) throws SQLException {
        while (arguments[0].equals("follow")) {
            try (Connection connection = connect()) {
                follow(connection, arguments[1]);
            }
        }
        for (int round = 0; round < 3; round++) {
            try (Connection connection = connect()) {
                cancel(connection, arguments[1]);
            }
        }
    }

    private static Connection connect() throws SQLException {
        var env = System.getenv();
        String url = "jdbc:postgresql://%s:%s/%s".formatted(env.get("PGHOST"), env.get("PGPORT"), env.get("PGDATABASE"));
        String options = env.containsKey("UNPREPARED") ? "?prepareThreshold=0" : "";
        return DriverManager.getConnection(url + options, env.get("PGUSER"), env.get("PGPASSWORD"));
    }

    private static void follow(Connection connection, String query) {
        System.out.println("connected");
        try {
            while (true) {
                print(connection, query, 0);
            }
        } catch (SQLException error) {
            System.out.println("lost: " + error.getMessage());
        }
    }

    private static void cancel(Connection connection, String query) throws SQLException {
        try {
            print(connection, query, 1);
        } catch (SQLException error) {
            print(connection, "SELECT 'cancelled'", 0);
        }
    }

    private static void print(Connection connection, String query, int timeoutSeconds) throws SQLException {
        try (var statement = connection.prepareStatement(query)) {
            statement.setQueryTimeout(timeoutSeconds);
            var rows = statement.executeQuery();
            rows.next();
            System.out.println(rows.getString(1));
        }
    }
}
