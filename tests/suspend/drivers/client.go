// pgx and its pool for ../drivers.ts.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/jackc/pgx/v5/pgxpool"
)

func main() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, os.Args[1])
	for err == nil {
		var n, kept int
		if _, end := fmt.Scan(&n); end != nil {
			return
		}
		err = pool.AcquireFunc(ctx, func(connection *pgxpool.Conn) error {
			err := connection.QueryRow(ctx, "insert into kept values ($1) returning n", n).Scan(&kept)
			fmt.Println(kept, connection.Conn().PgConn().PID())
			return err
		})
	}
	log.Fatal(err)
}
