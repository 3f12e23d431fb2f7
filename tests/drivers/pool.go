// An application with pgx's pool: pool-pgx CONNINFO QUERY. See tests/src/application/mod.rs.
package main

import (
	"context"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strconv"
	"time"

	"github.com/jackc/pgx/v4/pgxpool"
)

var started = time.Now()
var cancelMs, _ = strconv.ParseInt(os.Getenv("CANCEL_MS"), 10, 64)

func main() {
	conninfo := os.Args[1] + " pool_min_conns=10 pool_max_conns=10"
	if os.Getenv("UNPREPARED") != "" {
		conninfo += " prefer_simple_protocol=true"
	}
	pool, err := pgxpool.Connect(context.Background(), conninfo)
	if err != nil {
		log.Fatal(err)
	}
	workers, _ := strconv.Atoi(os.Getenv("WORKERS"))
	if workers == 0 {
		work(pool, os.Args[2], 10*time.Millisecond)
	}
	for worker := 1; worker < workers; worker++ {
		go work(pool, os.Args[2], 0)
	}
	work(pool, os.Args[2], 0)
}

func work(pool *pgxpool.Pool, query string, pause time.Duration) {
	for {
		start := time.Now()
		if result, err := write(pool, query); err != nil {
			fmt.Println("failed:", err)
		} else {
			fmt.Println("commit", time.Since(started).Nanoseconds(), time.Since(start).Nanoseconds(), result)
		}
		time.Sleep(pause)
	}
}

func write(pool *pgxpool.Pool, query string) (string, error) {
	connection, err := pool.Acquire(context.Background())
	if err != nil {
		return "", err
	}
	defer connection.Release()
	if cancelMs > 0 {
		session := connection.Conn().PgConn()
		delay := time.Duration(rand.Int63n(cancelMs * int64(time.Millisecond)))
		// A cancel request that fails has no effect.
		timer := time.AfterFunc(delay, func() { _ = session.CancelRequest(context.Background()) })
		defer timer.Stop()
	}
	var result string
	err = connection.QueryRow(context.Background(), query).Scan(&result)
	return result, err
}
