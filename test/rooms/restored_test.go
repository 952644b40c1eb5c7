package rooms

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/room/history"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// However a room gets a new stream, it never uses a sequence number twice. Readers, including those of the previous release,
// continue from a plain number, and nothing takes the skipped numbers for messages.
func TestRestoredRoomSkipsUsedSequences(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true})
	w.WriteAdminSeed(w.Admin)
	r := &restoredWorld{cursorWorld: &cursorWorld{w}, dir: t.TempDir(), previous: cluster.Released(t, cluster.Release12b)}
	r.run(t, "backup", "key", "--out", filepath.Join(r.dir, "key"))

	for _, s := range []struct {
		name string
		test func(*restoredWorld, *testing.T)
	}{
		{"readers cross the gap", (*restoredWorld).testReadersCrossTheGap},
		{"losses beside the gap are reported", (*restoredWorld).testLossesBesideTheGap},
		{"a worker skips no job", (*restoredWorld).testWorkerSkipsNoJob},
		{"a pager keeps paging", (*restoredWorld).testPager},
		{"a state room keeps its values", (*restoredWorld).testStateRoom},
		{"every new stream starts higher", (*restoredWorld).testEveryNewStreamStartsHigher},
		{"all nodes are lost", (*restoredWorld).testAllNodesLost},
		{"the store check finds only real damage", (*restoredWorld).testStoreCheck},
	} {
		t.Run(s.name, func(t *testing.T) {
			in := *r
			in.cursorWorld = &cursorWorld{&world{w.In(t)}}
			s.test(&in, t)
		})
	}
}

type restoredWorld struct {
	*cursorWorld
	dir      string
	previous string // the binaries of the previous release
}

func (r *restoredWorld) backUp(t *testing.T, name string) {
	t.Helper()
	r.run(t, "--direct", "backup", "create", "--out", filepath.Join(r.dir, name), "--recipients-file", filepath.Join(r.dir, "key.pub"))
}

func (r *restoredWorld) restore(t *testing.T, name string, flags ...string) cluster.Result {
	t.Helper()
	result := r.run(t, append([]string{
		"--direct", "restore", filepath.Join(r.dir, name), "--age-identity", filepath.Join(r.dir, "key"), "--yes",
	}, flags...)...)
	r.waitUntilRoomsReopen(t)
	return result
}

func (r *restoredWorld) loseStream(t *testing.T, id bus.RoomID) {
	t.Helper()
	noError(t, history.Drop(t.Context(), r.serviceConn(t), id))
}

// publishAbove publishes text, and returns its sequence number, which must be above used and exact in JavaScript.
func publishAbove(t *testing.T, room *sdk.Room, text string, used uint64) (seq uint64) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, "the room to store "+text, func() (err error) {
		seq, err = room.Publish(timeoutContext(t), "alert", []byte(text))
		return err
	})
	if seq <= used || seq >= 1<<53 {
		t.Fatalf("%s has number %d, and the room had already used %d", text, seq, used)
	}
	return seq
}

func (o *readerOutput) wantNone(t *testing.T, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if strings.Contains(o.String(), text) {
			t.Errorf("%s says %q:\n%s", o.name, text, o.String())
		}
	}
}

func (r *restoredWorld) wantDeepCheckPasses(t *testing.T) {
	t.Helper()
	cluster.WaitFor(t, 2*time.Minute, "the deep check to pass", func() error {
		result := r.CLI("--direct", "cluster", "check", "--deep")
		if strings.Contains(result.Stdout, "has lost") || strings.Contains(result.Stdout, "damaged") {
			t.Fatalf("the deep check reports: %s", result.Stdout)
		}
		if result.Code != 0 {
			return fmt.Errorf("%+v", result)
		}
		return nil
	})
}

// The backup ends with message 3. The room then reaches 6, and 5 is deleted.
func (r *restoredWorld) testReadersCrossTheGap(t *testing.T) {
	const id, notice = "skips", "an older state of room skips was restored"
	room := r.durableRoom(t, id)
	token, seed, closedSeed := r.createReadToken(t, id, "reader"), r.member(t, id, "reader"), r.member(t, id, "closed")
	kept := publish(t, room, "kept", 3)
	r.backUp(t, "readers")
	lost := publish(t, room, "gone", 3)
	forward := []string{"room", "forward", id, "--from", "start", "--exec", "cat", "--name"}
	ahead := []*readerOutput{
		r.start(t, seed, "room", "sub", id, "--from", "start", "--follow", "--quiet"),
		r.start(t, seed, append(forward, "current")...),
		r.webUI(t, seed, id),
	}
	previous := []*readerOutput{
		r.startFrom(t, r.previous, seed, "room", "sub", id, "--from", "start", "--follow"),
		r.startFrom(t, r.previous, seed, append(forward, "previous")...),
	}
	for _, reader := range slices.Concat(ahead, previous) {
		reader.waitForTexts(t, lost...)
	}
	r.webUI(t, closedSeed, id).stop() // at its first run, everything counts as read
	r.run(t, "room", "delete-message", id, "5", "--yes")

	r.loseStream(t, id)
	r.restore(t, "readers", "--merge")
	r.wantDeepCheckPasses(t)
	r.read(t, 1, token, "wait=0&from=7", http.StatusOK, `{"next":7}`)
	if newest, _, err := r.SDK(t, r.Admin).Messages(t.Context(), id, sdk.MessageQuery{Newest: true, Limit: 2}); err != nil ||
		len(newest) != 2 || newest[1].Seq != 3 {
		t.Errorf("the newest two messages are %+v: %v", newest, err)
	}

	first := publishAbove(t, room, "first;", 6)
	fresh := append(publish(t, room, "new", 2), "first;")
	all := slices.Concat(kept, fresh)
	reopened := r.webUI(t, closedSeed, id)
	reopened.waitForTexts(t, append(all, `"unread":3`)...)
	for _, reader := range append(ahead, reopened, r.start(t, seed, "room", "pipe", "--json", id+"@7")) {
		reader.waitForTexts(t, append(fresh, notice)...)
		reader.wantNone(t, "no longer stored", "are lost: neither")
	}
	for _, bin := range []string{r.previous, r.Bin} {
		previous = append(previous, r.startFrom(t, bin, seed, "room", "history", id, "--from", "7"))
		for _, args := range [][]string{
			{"room", "history", id, "--limit", "6"},
			{"room", "history", id, "--from", "1", "--topic", "alert"},
			{"room", "sub", id, "--from", "1", "--follow"},
		} {
			reader := r.startFrom(t, bin, seed, args...)
			reader.waitForTexts(t, all...)
			reader.wantNone(t, "no longer stored", "lost")
		}
	}
	for _, reader := range previous {
		reader.waitForTexts(t, fresh...)
		reader.wantNone(t, "no longer stored", "are lost: neither")
	}

	// The alerts of the backup are still open.
	if alerts := r.run(t, "alert", "list", id, "--json"); !strings.Contains(alerts.Stdout, "kept-1;") {
		t.Errorf("the alerts are:\n%s", alerts.Stdout)
	}

	for _, from := range []string{"2", "4", "7"} {
		response, err := r.readOnce(t.Context(), 2, token, "wait=0&from="+from)
		noError(t, err)
		if body := string(response.Body); !strings.HasSuffix(body, fmt.Sprintf("{\"next\":%d}\n", first+3)) || strings.Contains(body, "missing") {
			t.Errorf("/read from %s: %s", from, response)
		}
	}
	r.read(t, 3, token, "wait=0&from=7&at="+time.Now().UTC().Format(time.RFC3339), http.StatusOK, "first;")
	r.checkNATSClient(t, id, first)

	// Changing the room's limits must not make its stream forget the gap.
	r.run(t, "room", "set", id, "--max-messages", "1000", "--yes")
	if again := r.restore(t, "readers", "--merge"); strings.Contains(again.Stdout, "messages written") {
		t.Errorf("repeating the restore writes messages:\n%s", again.Stdout)
	}
	r.wantDeepCheckPasses(t)
}

// checkNATSClient reads a room that has the messages 1 to 3, and three more from first on, through JetStream.
func (r *restoredWorld) checkNATSClient(t *testing.T, id bus.RoomID, first uint64) {
	p := r.AddUser("stock-client")
	r.Join(id, p, bus.Reader)
	nc := r.ConnectNATS(t, 1, p)
	js, err := jetstream.NewWithAPIPrefix(nc, protocol.JetStreamPrefix(p.Key()))
	noError(t, err)
	consumer, err := js.CreateConsumer(timeoutContext(t), protocol.RoomStream(id), jetstream.ConsumerConfig{Durable: "all"})
	noError(t, err)
	if pending := consumer.CachedInfo().NumPending; pending != 6 {
		t.Errorf("a consumer has %d pending messages, want 6", pending)
	}
	for _, want := range []uint64{1, 2, 3, first} {
		m, err := consumer.Next()
		noError(t, err)
		if meta, err := m.Metadata(); err != nil || meta.Sequence.Stream != want {
			t.Errorf("a consumer receives %+v, want message %d: %v", meta, want, err)
		}
		noError(t, m.DoubleAck(timeoutContext(t)))
	}

	s, err := js.Stream(timeoutContext(t), protocol.RoomStream(id))
	noError(t, err)
	if _, err := s.Info(timeoutContext(t), jetstream.WithDeletedDetails(true)); err == nil || !strings.Contains(err.Error(), "too many") {
		t.Errorf("listing the deleted messages: %v", err)
	}
}

// The messages on both sides of the gap vanish from all nodes. Later, retention removes the rest of the old ones.
func (r *restoredWorld) testLossesBesideTheGap(t *testing.T) {
	const id = "beside"
	room, token := r.durableRoom(t, id), r.createReadToken(t, id, "reader")
	publish(t, room, "kept", 3)
	r.backUp(t, "beside")
	r.loseStream(t, id)
	r.restore(t, "beside", "--room", id)
	first := publishAbove(t, room, "first;", 3)
	publishAbove(t, room, "second;", first)

	service := r.serviceConn(t)
	noError(t, history.Remove(t.Context(), service, id, 3))
	noError(t, history.Remove(t.Context(), service, id, first))
	r.WaitForReplicas(t, id, 3)
	r.read(t, 1, token, "wait=0&from=1", http.StatusOK, `{"missing":2,"lost":2}`)
	subscribe(t, room, sdk.FromSequence(1)).waitForTexts(t, "message 3 of room beside is lost",
		fmt.Sprintf("message %d of room beside is lost", first), "second;")
	if check := r.CLI("--direct", "cluster", "check", "--deep"); !strings.Contains(check.Stdout, fmt.Sprintf("has lost 2 messages on all nodes: 3, %d", first)) {
		t.Errorf("the deep check reports: %+v", check)
	}

	noError(t, history.Remove(t.Context(), service, id, 1))
	noError(t, history.Remove(t.Context(), service, id, 2))
	r.WaitForReplicas(t, id, 1)
	r.read(t, 1, token, "wait=0&from=2", http.StatusOK, `{"missing":3}`)
	subscribe(t, room, sdk.FromSequence(2)).waitForTexts(t, "messages 2 to 3 of room beside are no longer stored",
		fmt.Sprintf("message %d of room beside is no longer stored", first), "second;")
}

// The worker uses the sequence number as an idempotency key, as the manual recommends.
func (r *restoredWorld) testWorkerSkipsNoJob(t *testing.T) {
	const id = "work"
	r.run(t, "room", "create", id, "--jobs")
	r.run(t, "queue", "create", id, "alert")
	room, done := r.OpenRoom(t, r.Admin, id), t.TempDir()
	work := func(bin string, want string) {
		t.Helper()
		cmd := r.CLICommand(nil, "queue", "work", id, "alert", "--until-empty", "--exec",
			fmt.Sprintf(`[ -e %[1]s/$UNIBUS_SEQ ] || tee %[1]s/$UNIBUS_SEQ`, done))
		cmd.Path = filepath.Join(bin, "unibusctl")
		if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), want) {
			t.Fatalf("the worker hasn't run %s: %v\n%s", want, err, out)
		}
	}

	publishAbove(t, room, "before;", 0)
	r.backUp(t, "work")
	used := publishAbove(t, room, "after;", 1)
	work(r.Bin, "after;")
	for i, bin := range []string{r.Bin, r.previous} {
		r.loseStream(t, id)
		r.restore(t, "work", "--room", id)
		text := fmt.Sprintf("restored-%d;", i)
		used = publishAbove(t, room, text, used)
		if info := r.run(t, "queue", "info", id, "alert", "--json"); !strings.Contains(info.Stdout, `"waiting": 2,`) {
			t.Errorf("the queue is %s", info.Stdout)
		}
		work(bin, text)
	}
}

// The pager that ran during the restore pages for a new alert. So does its successor, which starts at the saved cursor.
func (r *restoredWorld) testPager(t *testing.T) {
	const id = "pages"
	room, ntfy := r.durableRoom(t, id), external.StartNtfy(t)
	env := map[string]string{"UNIBUS_IDENTITY": r.member(t, id, "pager")}
	command := []string{"room", "pager", id, "--env-file", ntfy.WritePagerSettings(t)}
	var link struct{ Page string }
	noError(t, json.Unmarshal([]byte(r.CLIEnvironment(env, nil, append(command, "--link", "admin", "--json")...).Stdout), &link))
	phone := ntfy.Subscribe(t, link.Page)
	pager := external.StartPager(t, r.CLICommand(env, command...))
	phone.AwaitSilent(t, time.Time{}, "Press Confirm").Press(t, "")

	var used uint64
	page := func(text string) {
		start := time.Now()
		used = publishAbove(t, room, text, used)
		phone.AwaitRing(t, start, text).Press(t, "")
		phone.AwaitSilent(t, start, "Acknowledged by admin: "+text)
	}
	page("in the backup")
	restore := r.BackUpRoom(t, id)
	page("after the backup")
	restore()
	page("after the restore")
	pager.Stop()
	external.StartPager(t, r.CLICommand(env, command...))
	page("after a restart")
}

func (r *restoredWorld) testStateRoom(t *testing.T) {
	const id = "values"
	r.run(t, "room", "create", id, "--state")
	room := r.OpenRoom(t, r.Admin, id)
	r.run(t, "pub", id, "untouched;", "--topic", "other")
	publishAbove(t, room, "old;", 1)
	r.backUp(t, "values")
	used := publishAbove(t, room, "gone;", 2)
	reader := r.start(t, r.member(t, id, "reader"), "room", "sub", id, "--from", "start", "--follow")
	reader.waitForTexts(t, "gone;")

	r.loseStream(t, id)
	r.restore(t, "values", "--room", id)
	publishAbove(t, room, "new;", used)
	reader.waitForTexts(t, "new;", "an older state of room values was restored")
	if values := r.run(t, "room", "history", id).Stdout; !strings.Contains(values, "untouched;") || !strings.Contains(values, "new;") {
		t.Errorf("the room has:\n%s", values)
	}
}

func (r *restoredWorld) testEveryNewStreamStartsHigher(t *testing.T) {
	const id = "again"
	room := r.durableRoom(t, id)
	used := publishAbove(t, room, "oldest;", 0)
	r.backUp(t, "first")
	for _, step := range []struct {
		name    string
		replace func()
		kept    []string
	}{
		{"a restore", func() { r.restore(t, "first", "--room", id) }, []string{"oldest;"}},
		{"the same backup again", func() { r.restore(t, "first", "--room", id) }, []string{"oldest;"}},
		{"a repair", func() { r.run(t, "--direct", "cluster", "repair", protocol.RoomStream(id), "--empty", "--yes") }, nil},
		{"a backup of the restored room", func() { r.restore(t, "a restore", "--room", id) }, []string{"oldest;", "a restore"}},
		{"a backup of the repaired room", func() { r.restore(t, "a repair", "--room", id) }, []string{"a repair"}},
	} {
		r.loseStream(t, id)
		step.replace()
		used = publishAbove(t, room, step.name, used)
		r.backUp(t, step.name)

		messages, gaps, err := room.HistoryPage(timeoutContext(t), sdk.MessageQuery{})
		var texts []string
		for _, m := range messages {
			texts = append(texts, string(m.Data))
		}
		if err != nil || len(gaps) > 0 || !slices.Equal(texts, append(step.kept, step.name)) {
			t.Errorf("after %s, the room has %q and the gaps %v: %v", step.name, texts, gaps, err)
		}
	}
}

// A room that is empty in the backup, or whose messages aren't restored, doesn't start from 1 either.
func (r *restoredWorld) testAllNodesLost(t *testing.T) {
	r.durableRoom(t, "unused")
	r.backUp(t, "all")
	used := map[bus.RoomID]uint64{}
	for _, flags := range [][]string{{"--without-messages", "--without-files"}, nil} {
		for _, id := range []bus.RoomID{"unused", "again"} {
			used[id] = publishAbove(t, r.OpenRoom(t, r.Admin, id), "before the loss", used[id])
		}
		for _, node := range r.Nodes() {
			r.Kill(node)
		}
		for _, node := range r.Nodes() {
			team.EraseDisk(t, r.Cluster, node)
		}
		for _, node := range r.Nodes() {
			r.StartNode(node)
		}
		r.WaitHealthy(3 * time.Minute)
		r.restore(t, "all", append(flags, "--revoked", "none")...)
		r.WaitForLogin(r.Admin, r.Nodes()...)
	}
	for id, seq := range used {
		publishAbove(t, r.OpenRoom(t, r.Admin, id), "after the loss", seq)
	}

	r.wantDeepCheckPasses(t)
}

// The store check takes the gap for no damage. It finds real damage before the gap, and the node copies the room again.
func (r *restoredWorld) testStoreCheck(t *testing.T) {
	const id = "checked"
	room := r.durableRoom(t, id)
	publish(t, room, "kept", 3)
	r.BackUpRoom(t, id)()
	r.Kill(3)
	r.StartNode(3)
	r.WaitHealthy(3 * time.Minute)
	r.wantDeepCheckPasses(t)

	publishAbove(t, room, "new;", 3)
	r.WaitForReplicas(t, id, 4)
	r.Term(3, cluster.NATS)
	blocks, err := filepath.Glob(filepath.Join(r.StoreDir(3), "jetstream/BUS/streams/ROOM_checked/msgs/*.blk"))
	noError(t, err)
	data, err := os.ReadFile(blocks[0])
	noError(t, err)
	noError(t, os.WriteFile(blocks[0], bytes.Replace(data, []byte("kept-2"), []byte("wrong!"), 1), 0o600))
	r.StartNode(3)
	r.WaitHealthy(3 * time.Minute)
	r.WaitForReplicas(t, id, 4)

	// The warning stays until an operator clears it. A replica that still differed would make the check critical.
	cluster.WaitFor(t, 2*time.Minute, "the repair to be reported", func() error {
		if check := r.CLI("--direct", "cluster", "check", "--deep"); check.Code != 1 || !strings.Contains(check.Stdout, "n3: damage was found in 1") {
			return fmt.Errorf("%+v", check)
		}
		return nil
	})
}
