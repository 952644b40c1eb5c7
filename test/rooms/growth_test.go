package rooms

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/room/files"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// TestGrowth checks what lets a cluster grow: files reserve the space that they use, and reads return only the part of a room
// that they need.
func TestGrowth(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Env: map[cluster.Service]map[string]string{cluster.Membership: {"UNIBUS_FILE_STORAGE": "128MiB"}}})
	w.WriteAdminSeed(w.Admin)
	w.AddRoom("ops", w.Admin, bus.RoomOptions{Durable: true})
	t.Run("members", func(t *testing.T) { checkMemberLookups(t, &world{w.In(t)}) })
	t.Run("history", func(t *testing.T) { checkTopicHistory(t, &world{w.In(t)}) })
	t.Run("files", func(t *testing.T) { checkFileReservation(t, &world{w.In(t)}) })
}

func checkMemberLookups(t *testing.T, w *world) {
	hosts, api := w.AddUsers(5, "host", "ops"), w.SDK(t, w.Admin)
	if info, err := api.RoomInfo(t.Context(), "ops"); err != nil || info.Members != 6 || !info.Durable {
		t.Errorf("the room: %+v, %v; want 6 members", info, err)
	}
	found, err := api.FindMembers(t.Context(), "ops", sdk.MemberQuery{User: hosts[2].Name, Owners: true})
	if err != nil || len(found) != 2 || found[0].Role == found[1].Role {
		t.Errorf("one user and the owner: %+v, %v", found, err)
	}
	outsider := w.SDK(t, w.AddUser("outsider"))
	_, err = outsider.RoomInfo(t.Context(), "ops")
	if _, err2 := outsider.FindMembers(t.Context(), "ops", sdk.MemberQuery{Owners: true}); bus.CodeOf(err) != bus.NotFound ||
		bus.CodeOf(err2) != bus.NotFound {
		t.Errorf("a non-member gets %v and %v, want not_found", err, err2)
	}
	var paged []bus.UserInfo
	for q := (bus.UserQuery{Limit: 2, Role: bus.Member}); ; {
		page, next, err := api.Users(t.Context(), q)
		if paged, q.After = append(paged, page...), next; err != nil || len(page) != 2 {
			t.Fatalf("a page of %d users: %v", len(page), err)
		}
		if next == "" {
			break
		}
	}
	if len(paged) != 6 {
		t.Errorf("the pages have %d users, want 6", len(paged))
	}
}

// checkTopicHistory reads a rare topic. The API returns nothing else, and the command prints what a scan would.
func checkTopicHistory(t *testing.T, w *world) {
	room := w.OpenRoom(t, w.Admin, "ops")
	var rare []uint64
	for n := range 30 {
		seq, err := room.Publish(timeoutContext(t), "disk.n"+strconv.Itoa(n%2), []byte("disk "+strconv.Itoa(n)))
		for range 10 {
			if err == nil {
				_, err = room.Publish(timeoutContext(t), "log", []byte("noise"))
			}
		}
		if rare = append(rare, seq); err != nil {
			t.Fatal(err)
		}
	}
	for q, want := range map[sdk.MessageQuery][]uint64{
		{Topic: "disk.*"}:                           rare,
		{Topic: "disk.>", Newest: true, Limit: 4}:   rare[26:],
		{Topic: "*.n1", After: rare[26], Limit: 10}: {rare[27], rare[29]},
		{Topic: "disk"}:                             nil,
	} {
		got, gaps, err := readSequences(t.Context(), room, q)
		if err != nil || len(gaps) > 0 || !slices.Equal(got, want) {
			t.Errorf("%+v: got %v, gaps %v, %v; want %v", q, got, gaps, err, want)
		}
	}
	for args, want := range map[string]string{
		"--topic disk.n0 --limit 3":                      "24 26 28",
		"--topic disk.* --limit 3 --grep 1":              "18 19 21",
		"--topic disk.n1 --from 2 --limit 2":             "1 3",
		"--topic disk.n1 --limit 0 --grep 5":             "5 15 25",
		"--topic disk.* --from start --limit 2 --grep 7": "7 17",
		"--topic nothing":                                "",
	} {
		r := w.CLI(append([]string{"room", "history", "ops"}, strings.Fields(args)...)...)
		var got []string
		for line := range strings.Lines(r.Stdout) {
			got = append(got, strings.TrimSpace(line[strings.LastIndexByte(line, ' '):]))
		}
		if r.Code != 0 || strings.Join(got, " ") != want || strings.Contains(r.Stderr, "WARNING") {
			t.Errorf("room history %s: %+v; want the messages %s", args, r, want)
		}
	}
	for _, pattern := range []string{">.n0", "disk..n0", "disk.n*"} {
		if r := w.CLI("room", "history", "ops", "--topic", pattern); r.Code == 0 || r.Stdout != "" || !strings.Contains(r.Stderr, "topic") {
			t.Errorf("room history --topic %s: %+v; want a refusal", pattern, r)
		}
	}
}

// readSequences returns the sequence numbers and gaps that q selects. A busy node may return a short page, so it reads on
// until a page is empty. A query for the newest messages has only one page.
func readSequences(ctx context.Context, room *sdk.Room, q sdk.MessageQuery) (sequences []uint64, gaps []sdk.Gap, err error) {
	for {
		page, pageGaps, err := room.HistoryPage(ctx, q)
		gaps = append(gaps, pageGaps...)
		for _, m := range page {
			sequences = append(sequences, m.Seq)
			q.After = m.Seq
		}
		if err != nil || len(page) == 0 || q.Newest {
			return sequences, gaps, err
		}
	}
}

func checkFileReservation(t *testing.T, w *world) {
	ctx, api := t.Context(), w.SDK(t, w.Admin)
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: w.NATSURL(1), SeedFile: w.Seed("membership-bus"), CAFile: w.CA(), Name: "test-files", Inbox: "_INBOX_membership",
		Timeout: 5 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	js, _ := jetstream.New(nc)
	var config jetstream.StreamConfig
	wantReserved := func(mib int64) {
		t.Helper()
		cluster.WaitFor(t, 30*time.Second, "the reservation", func() error {
			s, err := js.Stream(ctx, files.Stream)
			if err != nil {
				return err
			}
			if config = s.CachedInfo().Config; config.MaxBytes != mib<<20 {
				return fmt.Errorf("the files reserve %d MiB, want %d", config.MaxBytes>>20, mib)
			}
			return nil
		})
	}
	put := func(name bus.BlobName, mib int) error {
		_, err := api.PutBlob(ctx, "ops", name, bytes.NewReader(make([]byte, mib<<20)), sdk.BlobOptions{})
		return err
	}
	wantRefusal := func(err error, setting string) {
		t.Helper()
		if e, ok := errors.AsType[*bus.Error](err); !ok || e.Code != bus.Conflict || !strings.Contains(e.Hint, setting) {
			t.Errorf("got %+v, want a conflict that names %s", e, setting)
		}
	}
	wantReserved(64)
	small := config
	wantRefusal(put("huge", 120), "UNIBUS_FILE_STORAGE")

	// Rooms may take all that the files leave: 9 GiB with the 32 MiB of ops.
	filler := map[bus.RoomID]int64{"a": 4096, "b": 4096, "c": 928}
	for id, mib := range filler {
		keep := bus.RoomOptions{Durable: true, Retention: bus.Retention{MaxBytes: mib << 20}}
		if _, err := api.CreateRoom(ctx, bus.NewRoom{Room: id, RoomOptions: keep}); err != nil {
			t.Fatal(err)
		}
	}
	wantRefusal(put("large", 66), "STORAGE_GB")
	_, err = api.CreateRoom(ctx, bus.NewRoom{Room: "d", Durable: true})
	wantRefusal(err, "STORAGE_GB")
	if _, err := api.ArchiveRoom(ctx, "c", true); err != nil {
		t.Fatal(err)
	}
	if err := put("large", 66); err != nil {
		t.Fatal(err)
	}
	wantReserved(128)
	cluster.WaitFor(t, time.Minute, "each node to report its own replica of the file", func() error {
		c, err := api.Cluster(ctx)
		for _, n := range c.Nodes {
			if mib := n.Space.Used >> 20; mib < 66 || mib >= 2*66 {
				return fmt.Errorf("%s stores %d MiB", n.Node, mib)
			}
		}
		return err
	})

	// A late update from another node lowers the limit below the size of the files. That deletes nothing, and the next write
	// raises it again, even without the third node.
	if _, err := js.UpdateStream(ctx, small); err != nil {
		t.Fatal(err)
	}
	wantReserved(64)
	w.Term(3)
	cluster.WaitFor(t, time.Minute, "the download", func() error {
		_, err := api.GetBlob(ctx, "ops", "large", io.Discard, sdk.BlobOptions{})
		return err
	})
	cluster.WaitFor(t, time.Minute, "an upload", func() error { return put("small", 1) })
	wantReserved(128)

	store := files.Open(files.Config{Conn: nc, View: w.View, Log: slog.New(slog.DiscardHandler)})
	cluster.WaitFor(t, time.Minute, "the deletion", func() error {
		_, err := api.DeleteBlob(ctx, "ops", "large")
		if err == nil {
			_, err = store.Reconcile(ctx)
		}
		return err
	})
	wantReserved(64)
}
