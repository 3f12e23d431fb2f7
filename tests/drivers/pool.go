// An application with pgx's pool: pool-pgx CONNINFO QUERY. See tests/src/application/mod.rs.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/jackc/pgx/v4/pgxpool"
)

var started = time.Now()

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
		var result string
		if err := pool.QueryRow(context.Background(), query).Scan(&result); err != nil {
			fmt.Println("failed:", err)
		} else {
			fmt.Println("commit", time.Since(started).Nanoseconds(), time.Since(start).Nanoseconds(), result)
		}
		time.Sleep(pause)
	}
}
