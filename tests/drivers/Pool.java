import com.zaxxer.hikari.HikariConfig;
import com.zaxxer.hikari.HikariDataSource;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;

/** An application with pgJDBC and HikariCP: Pool URL QUERY. See tests/src/application/mod.rs. */
final class Pool {
    private static final long CANCEL_MS = Long.parseLong(System.getenv().getOrDefault("CANCEL_MS", "0"));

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

    private static void cancel(Statement statement) {
        try {
            statement.cancel();
        } catch (SQLException error) {
            // The statement has already ended.
        }
    }

    private static void write(HikariDataSource pool, String query) {
        long start = System.nanoTime();
        try (var connection = pool.getConnection(); var statement = connection.prepareStatement(query)) {
            if (CANCEL_MS > 0) {
                long delay = ThreadLocalRandom.current().nextLong(CANCEL_MS * 1000);
                CompletableFuture.delayedExecutor(delay, TimeUnit.MICROSECONDS).execute(() -> cancel(statement));
            }
            var rows = statement.executeQuery();
            rows.next();
            long end = System.nanoTime();
            System.out.println("commit " + end + " " + (end - start) + " " + rows.getString(1));
        } catch (SQLException error) {
            System.out.println("failed: " + error.getMessage());
        }
    }
}
