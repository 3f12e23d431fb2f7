import com.zaxxer.hikari.HikariConfig;
import com.zaxxer.hikari.HikariDataSource;
import java.sql.SQLException;

/** An application with pgJDBC and HikariCP: Pool URL QUERY. See tests/src/application/mod.rs. */
final class Pool {
    public static void main(String[] arguments) throws InterruptedException {
        var config = new HikariConfig();
        config.setJdbcUrl(arguments[0]);
        config.setUsername(System.getenv("PGUSER"));
        config.setPassword(System.getenv("PGPASSWORD"));
        config.setMaximumPoolSize(10);
        config.setValidationTimeout(250);
        try (var pool = new HikariDataSource(config)) {
            while (pool.getHikariPoolMXBean().getTotalConnections() < config.getMaximumPoolSize()) {
                Thread.sleep(10);
            }
            int workers = Integer.parseInt(System.getenv().getOrDefault("WORKERS", "0"));
            for (int worker = 1; worker < workers; worker++) {
                new Thread(() -> saturate(pool, arguments[1])).start();
            }
            while (true) {
                write(pool, arguments[1]);
                if (workers == 0) {
                    Thread.sleep(10);
                }
            }
        }
    }

    private static void saturate(HikariDataSource pool, String query) {
        while (true) {
            write(pool, query);
        }
    }

    private static void write(HikariDataSource pool, String query) {
        long start = System.nanoTime();
        try (var connection = pool.getConnection(); var statement = connection.prepareStatement(query)) {
            var rows = statement.executeQuery();
            rows.next();
            long end = System.nanoTime();
            System.out.println("commit " + end + " " + (end - start) + " " + rows.getString(1));
        } catch (SQLException error) {
            System.out.println("failed: " + error.getMessage());
        }
    }
}
