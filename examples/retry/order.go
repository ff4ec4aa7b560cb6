// Inserts one order with pgx 5 and its pool, and retries after a failover (docs/connect.md).
package main

import (
	"context"
	"errors"
	"io"
	"log"
	"math/rand"
	"net"
	"os"
	"regexp"
	"syscall"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sys/unix"
)

var retryableStates = regexp.MustCompile(`^(40001|40P01|57P0[123]|QR003|08...)$`)

// With this dialer, a connection to a dead machine fails after about 10 s. It needs Linux and Go 1.23.
var dialer = net.Dialer{
	KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 2 * time.Second, Count: 3},
	Control: func(_, _ string, socket syscall.RawConn) error {
		var refused error
		err := socket.Control(func(fd uintptr) {
			refused = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, 10_000)
		})
		return errors.Join(err, refused)
	},
}

func retryable(err error) bool {
	var server *pgconn.PgError
	if errors.As(err, &server) {
		return retryableStates.MatchString(server.Code)
	}
	var network net.Error
	return errors.As(err, &network) || errors.Is(err, io.ErrUnexpectedEOF) || pgconn.SafeToRetry(err)
}

func transaction(ctx context.Context, pool *pgxpool.Pool, work func(pgx.Tx) error) error {
	for {
		err := pgx.BeginFunc(ctx, pool, work)
		if err == nil || !retryable(err) || ctx.Err() != nil {
			return err
		}
		log.Println("retrying:", err)
		time.Sleep(time.Duration(50+rand.Intn(450)) * time.Millisecond)
	}
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	config, err := pgxpool.ParseConfig(os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	config.ConnConfig.DialFunc = dialer.DialContext
	pool, err := pgxpool.NewWithConfig(ctx, config)
	if err != nil {
		log.Fatal(err)
	}
	defer pool.Close()

	id := uuid.NewString() // once, outside the retry loop
	err = transaction(ctx, pool, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "INSERT INTO orders VALUES (1, $1, 10) ON CONFLICT DO NOTHING", id)
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
}
