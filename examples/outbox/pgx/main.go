// Behind a pooler without prepared statements, add default_query_exec_mode=exec to the URL.
package main

import (
	"context"
	"log"
	"os"

	"github.com/jackc/pgx/v5"
)

const insert = "INSERT INTO wrs.outbox (channel, data, options) VALUES ($1, $2, $3)"

func main() {
	ctx := context.Background()
	db, err := pgx.Connect(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close(ctx)

	// Pass strings. Behind a pooler, pgx would send the []byte of json.Marshal as bytea.
	rows := &pgx.Batch{}
	rows.Queue(insert, "room:order-7", `{"status":"accepted"}`, `{"name":"status"}`)
	rows.Queue(insert, "jobs:deadline", "", `{"type":"cancel-group","group":"order-7"}`)
	rows.Queue(insert, "jobs:deadline", `{"order":7}`, `{"group":"order-7","delay":"30m"}`)
	if err := pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error { return tx.SendBatch(ctx, rows).Close() }); err != nil {
		log.Fatal(err)
	}
}
