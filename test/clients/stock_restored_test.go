package clients

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// readRestoredRoom prints what nats.js finds with an ordered consumer, a durable one and a request for the newest message.
const readRestoredRoom = `const jsm = await js.jetstreamManager();
await jsm.consumers.add("ROOM_ops", { durable_name: "mine", ack_policy: "explicit" });
let newest = 0;
for (const consumer of [await js.consumers.get("ROOM_ops"), await js.consumers.get("ROOM_ops", "mine")]) {
  for await (const m of await consumer.fetch({ max_messages: 2 })) { console.log(m.seq, m.info.pending); newest = m.seq; m.ack(); }
}
console.log((await jsm.streams.getMessage("ROOM_ops", { seq: newest })).string());
await nc.close();
`

// JavaScript and the nats CLI read a restored room across the sequence numbers that it has skipped, and see them exactly.
func TestStockClientsReadARestoredRoom(t *testing.T) {
	tier.Long(t)
	tools := stockTools(t)
	w := team.Start(t, cluster.Options{})
	w.WriteAdminSeed(w.Admin)
	u := addStockUser(t, w, "owner")
	w.MustRun(t, "room", "create", "ops", "--durable", "--owner", u.Name)
	room := w.OpenRoom(t, u.Person, "ops")
	orFatal(room.Publish(t.Context(), "events", []byte("old")))(t)
	w.BackUpRoom(t, "ops")()

	var seq uint64
	cluster.WaitFor(t, time.Minute, "the room to reopen", func() (err error) {
		seq, err = room.Publish(t.Context(), "events", []byte("new"))
		return err
	})

	wantOutput := func(want string, command ...string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		if out, _ := u.command(ctx, command).CombinedOutput(); !strings.Contains(string(out), want) { // one command must fail
			t.Errorf("%v prints no %q:\n%s", command, want, out)
		}
	}
	javascript := exampleClient{name: "nats.js", lang: "js"}
	wantOutput(fmt.Sprintf("1 1\n%[1]d 0\n1 1\n%[1]d 0\nnew\n", seq), javascript.command(t, tools, readRestoredRoom)...)
	wantOutput("too many sequence numbers", "nats", "stream", "gaps", "ROOM_ops", "-f")
	wantOutput(fmt.Sprintf("2-%d", seq-1), "nats", "stream", "info", "ROOM_ops") // the metadata lists the skipped numbers
	wantOutput("new", "nats", "sub", "--stream", "ROOM_ops", "--all", "--count", "2")
}
