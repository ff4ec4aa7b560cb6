// pgx on the tables of drivers.ts.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

var ctx = context.Background()

const insert = "insert into items values ($1, $2, $3, $4, $5)"

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func say(step string, seen any) { fmt.Printf("%s\t%q\n", step, fmt.Sprint(seen)) }

func codeOf(err error) string {
	var own *pgconn.PgError
	if !errors.As(err, &own) {
		panic(err)
	}
	return own.Code
}

func items(id int) (rows [][]any) {
	for tenant := 1; tenant <= 20; tenant++ {
		rows = append(rows, []any{tenant, id, fmt.Sprint("é\t'", tenant), []string{"a b", ""}, tenant})
	}
	return rows
}

func batchOf(rows [][]any) *pgx.Batch {
	batch := &pgx.Batch{}
	for _, row := range rows {
		batch.Queue(insert, row...)
	}
	return batch
}

func batches(mode pgx.QueryExecMode, id int) {
	config := must(pgx.ParseConfig(os.Args[1]))
	config.DefaultQueryExecMode = mode
	db := must(pgx.ConnectConfig(ctx, config))
	defer db.Close(ctx)
	var seen []any
	collect := func(rows pgx.Rows) error {
		all, err := pgx.CollectRows(rows, pgx.RowToMap)
		seen = append(seen, all, rows.CommandTag())
		return err
	}
	batch := batchOf(items(id))
	for tenant := 1; tenant <= 6; tenant++ {
		batch.Queue("select name, tags from items where tenant = $1 and id = $2", tenant, id).Query(collect)
		batch.Queue("insert into people (name) values ($1), ($1) returning id", "p").Query(collect)
	}
	batch.Queue("update items set price = price + 1 where id = $1", id).Query(collect)
	must(0, db.SendBatch(ctx, batch).Close())
	say(fmt.Sprint("batch, ", mode), seen)

	twice := append(items(id+1), items(id)[6])
	say(fmt.Sprint("failing batch, ", mode), codeOf(db.SendBatch(ctx, batchOf(twice)).Close()))

	tx := must(db.Begin(ctx))
	must(0, tx.SendBatch(ctx, batchOf(items(id+2))).Close())
	inner := must(tx.Begin(ctx))
	code := codeOf(inner.SendBatch(ctx, batchOf(twice)).Close())
	must(0, inner.Rollback(ctx))
	must(0, tx.Commit(ctx))
	say(fmt.Sprint("batches with a savepoint, ", mode), code)
}

func main() {
	for at, mode := range []pgx.QueryExecMode{
		pgx.QueryExecModeCacheStatement, pgx.QueryExecModeCacheDescribe, pgx.QueryExecModeDescribeExec,
		pgx.QueryExecModeExec, pgx.QueryExecModeSimpleProtocol,
	} {
		batches(mode, 10*at)
	}
	db := must(pgx.Connect(ctx, os.Args[1]))
	copyFrom := func(table string, rows [][]any, columns ...string) (int64, error) {
		return db.CopyFrom(ctx, pgx.Identifier{table}, columns, pgx.CopyFromRows(rows))
	}
	all := []string{"tenant", "id", "name", "tags", "price"}
	say("CopyFrom", must(copyFrom("items", items(100), all...)))
	_, err := copyFrom("items", append(items(101), items(100)[6]), all...)
	say("failing CopyFrom", codeOf(err))
	say("CopyFrom without the key", must(copyFrom("people", [][]any{{"a"}, {nil}, {"c"}, {"d"}, {"e"}}, "name")))
	say("CopyFrom without an identity column", must(copyFrom("visits", [][]any{{1}, {2}, {3}, {4}, {5}}, "tenant")))
	say("CopyFrom into a reference table", must(copyFrom("kinds", [][]any{{"a"}, {"b"}}, "name")))
}
