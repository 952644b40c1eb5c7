package damage

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/minio/highwayhash"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/fault"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// selfRepairTimeout is the time within which a stream works again without an operator.
const selfRepairTimeout = time.Minute

const matrixRoom = "ROOM_matrix"

// ownFile returns a file of the check of a node's store.
func (w *damageWorld) ownFile(node int, path ...string) string {
	return filepath.Join(w.StoreDir(node), "jetstream", "_unibus", filepath.Join(path...))
}

// forgeLedger makes the check of a node remember a state that never existed, so that it calls a healthy replica damaged.
func (w *damageWorld) forgeLedger(node int, name string, forge func(ledger map[string]any)) {
	t := w.t
	t.Helper()
	store, err := os.Open(filepath.Join(w.StoreDir(node), "jetstream"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = store.Close() }()
	var file struct {
		Version  int             `json:"version"`
		Checksum uint64          `json:"checksum"`
		Ledger   json.RawMessage `json:"ledger"`
	}
	var ledger map[string]any
	path := w.ownFile(node, "ledger", name+".json")
	lockErr := syscall.Flock(int(store.Fd()), syscall.LOCK_EX)
	data, err := os.ReadFile(path)
	if err = errors.Join(lockErr, err, json.Unmarshal(data, &file)); err == nil {
		decoder := json.NewDecoder(strings.NewReader(string(file.Ledger)))
		decoder.UseNumber()
		err = decoder.Decode(&ledger)
	}
	if err != nil {
		t.Fatal(err)
	}
	forge(ledger)
	file.Ledger, _ = json.Marshal(ledger)
	key := sha256.Sum256([]byte("ledger"))
	file.Checksum = highwayhash.Sum64(file.Ledger, key[:])
	data, _ = json.Marshal(file)
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
}

// suspectLog makes the check of a node find that a Raft log has lost its end.
func (w *damageWorld) suspectLog(node int, name string) {
	w.forgeLedger(node, name, func(ledger map[string]any) { ledger["committed"] = 1 << 30 })
}

// suspectBlock makes the check of a running node miss a block.
func (w *damageWorld) suspectBlock(node int, name string) {
	w.forgeLedger(node, name, func(ledger map[string]any) {
		const seq = 1 << 30
		gone := map[string]any{"index": 9999, "first": seq, "last": seq, "witnesses": []any{map[string]any{"seq": seq, "subject": "x"}}}
		ledger["blocks"] = append(ledger["blocks"].([]any), gone)
	})
}

// suspectMessages makes the next check of a stopped node set the messages of a stream aside.
func (w *damageWorld) suspectMessages(node int, name string) {
	w.t.Helper()
	notice := fmt.Sprintf(`{"stream":%q,"part":"messages","what":"a wrong verdict","since":%q,"state":"in_use"}`, name,
		time.Now().UTC().Format(time.RFC3339))
	err := os.MkdirAll(w.ownFile(node, "damaged", name), 0o700)
	if err = errors.Join(err, os.WriteFile(w.ownFile(node, "damaged", name, "notice.json"), []byte(notice), 0o600)); err != nil {
		w.t.Fatal(err)
	}
}

func (w *damageWorld) killAll() {
	for _, i := range w.Nodes() {
		w.Kill(i)
	}
}

// waitRecovered starts all nodes, and waits until they serve and every stream has a leader.
func (w *damageWorld) waitRecovered() {
	w.t.Helper()
	began := time.Now()
	w.wait(selfRepairTimeout, "the streams to work again", func() error {
		for _, name := range w.streams {
			if !slices.ContainsFunc(w.Nodes(), func(i int) bool { return w.leads(i, name) }) {
				return errors.New(name + " has no leader")
			}
		}
		if !slices.ContainsFunc(w.Nodes(), func(i int) bool { return w.Ready(w.t.Context(), i) == nil }) {
			return errors.New("no node serves")
		}
		return nil
	})
	w.t.Logf("recovered after %s", time.Since(began).Round(time.Second))
}

// waitSettled waits until no node suspects a replica or waits for one.
func (w *damageWorld) waitSettled() {
	w.t.Helper()
	w.wait(3*time.Minute, "the suspected replicas to be replaced", func() error {
		for _, i := range w.Nodes() {
			data, err := os.ReadFile(w.StoreReport(i))
			if report := string(data); err != nil || strings.Contains(report, `"in_use"`) || strings.Contains(report, `"copy"`) {
				return fmt.Errorf("%s: %s: %w", w.Node(i), report, err)
			}
		}
		return nil
	})
	w.waitHealthy()
}

// repairAll ends all warnings with the command that status suggests.
func (w *damageWorld) repairAll() {
	w.t.Helper()
	for _, i := range w.Nodes() {
		for name := range w.notices(i) {
			w.repair(i, name)
		}
	}
	w.waitUndamaged()
}

// TestWrongVerdictsAreHarmless makes the checks of two or three nodes call healthy replicas damaged. The nodes recover by
// themselves, say so, and lose nothing that was confirmed.
func TestWrongVerdictsAreHarmless(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	users := stream.Name(stream.Users)
	// Only n1 and n2 have the newest messages, and the newest revoke.
	lagOnThird := func(w *damageWorld) {
		w.down = 3
		w.Kill(3)
		w.confirmMore()
		w.waitChecked(1)
		w.waitChecked(2)
		w.down = 0
	}
	crash := func(suspect func(*damageWorld, int, string), nodes ...int) func(*damageWorld) {
		return func(w *damageWorld) {
			if len(nodes) < 3 {
				lagOnThird(w)
			}
			w.killAll()
			for _, i := range nodes {
				for _, name := range w.streams {
					suspect(w, i, name)
				}
			}
		}
	}
	mark := func(w *damageWorld, node int, name string) {
		if cmd, err := w.StoreCommand(node, "mark", "--report", filepath.Join(w.t.TempDir(), "none"), name); err != nil || cmd.Run() != nil {
			w.t.Fatalf("mark: %v: %s", err, cluster.Tail(cmd.Log, 3))
		}
	}
	for name, c := range map[string]struct {
		verdict func(*damageWorld)
		says    string
	}{
		"messages_on_three":             {crash(mark, 1, 2, 3), "the nodes have recovered the stream from it"},
		"messages_on_two_and_a_laggard": {crash((*damageWorld).suspectMessages, 1, 2), "its former files are kept"},
		"logs_on_three":                 {crash((*damageWorld).suspectLog, 1, 2, 3), "the nodes have recovered the stream from it"},
		"logs_on_two_and_a_laggard":     {crash((*damageWorld).suspectLog, 1, 2), "its former files are kept"},
		"meta_group_on_three": {func(w *damageWorld) {
			w.killAll()
			for _, i := range w.Nodes() {
				w.suspectLog(i, "_meta_")
			}
		}, "its replica of _meta_ was suspected"},
		"running_on_three": {func(w *damageWorld) {
			// The checks of the nodes run seconds apart, so pause the services. Otherwise the first verdict would replace
			// its replica at once, and that replica would not be suspected together with the others.
			for _, i := range w.Nodes() {
				w.Pause(i, cluster.Membership)
				w.suspectBlock(i, matrixRoom)
			}
			for _, i := range w.Nodes() {
				w.waitNotice(i, matrixRoom, time.Now(), func() bool { return false })
			}
			for _, i := range w.Nodes() {
				w.Resume(i, cluster.Membership)
			}
		}, "the nodes have recovered the stream from it"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newDamageWorld(t, cluster.Options{}, users, matrixRoom)
			w.confirmMore()
			for _, i := range w.Nodes() {
				w.waitChecked(i)
			}
			c.verdict(w)
			w.waitRecovered()
			w.waitSettled()
			w.cli(0, c.says, "cluster", "status")
			w.confirmMore()
			w.verify()
			w.repairAll()
		})
	}
}

// While the node that may have the good copy is down, only that stream waits, until an operator runs what status names.
func TestStreamWaitsForAnUnreachableNode(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	w := newDamageWorld(t, cluster.Options{}, matrixRoom, "ROOM_second")
	w.killAll()
	w.suspectMessages(1, matrixRoom)
	w.suspectMessages(2, matrixRoom)
	w.down = 3
	const override = "unibusctl cluster recover n1 --stream " + matrixRoom
	w.wait(2*time.Minute, "status to name the override", func() error {
		if r := w.CLI("cluster", "status"); !strings.Contains(r.Stdout+r.Stderr, override) {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	w.cli(0, "", "pub", "second", "it works")
	cluster.Hold(t, 15*time.Second, "the stream to wait", func() error {
		if w.leads(1, matrixRoom) || w.leads(2, matrixRoom) || !w.Alive(1) || !w.Alive(2) {
			return errors.New("the nodes have gone on by themselves")
		}
		return nil
	})
	w.cli(1, "does not wait", "cluster", "recover", "n1", "--stream", "ROOM_second", "--yes")
	w.cli(0, "", append(strings.Fields(override)[1:], "--yes")...)
	w.waitRecovered()
	w.confirmMore()
	w.down = 0
	w.waitSettled()
	w.verify()
	w.repairAll()
}

// The release of level 8 sets a replica aside on all three nodes, and no node serves. A conversion brings the cluster back.
func TestUpgradeRecoversFromWrongVerdicts(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	w := newDamageWorld(t, cluster.Options{Bin: cluster.Released(t, cluster.Release8)}, stream.Name(stream.Users), matrixRoom)
	w.killAll()
	for _, i := range w.Nodes() {
		for _, name := range w.streams {
			w.suspectMessages(i, name)
		}
	}
	w.startServers()
	cluster.Hold(t, 20*time.Second, "the release to stay down", func() error {
		if w.Ready(t.Context(), 1) == nil {
			return errors.New("it serves")
		}
		return nil
	})
	w.killAll()
	w.Bin = cluster.Binaries(t)
	team.NoError(t, w.Prepare(t.Context()))
	w.wait(3*time.Minute, "the conversion", w.TryConvert)
	w.waitRecovered()
	w.waitSettled()
	w.verify()
	w.repairAll()
}

// A revoke that no replica has any more must not come back with the recovery of the users' stream.
func TestRecoveryWithLostAccessRecordsFailsClosed(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	users := stream.Name(stream.Users)
	w := newDamageWorld(t, cluster.Options{}, users)
	mallory := w.revoked[0]
	w.AddUser("later") // so the revoke is not the newest record
	for _, i := range w.Nodes() {
		w.Term(i)
	}
	for _, i := range w.Nodes() {
		path := w.fileOf(i, damageCase{file: fault.OlderBlock, stream: users})
		data, err := os.ReadFile(path)
		at := strings.LastIndex(string(data), `"revoked_at"`)
		if err != nil || at < 0 {
			t.Fatalf("no revoke in %s: %v", path, err)
		}
		fault.Overwrite(t, path, at, []byte{data[at] ^ 1})
	}
	w.wait(2*selfRepairTimeout, "all nodes to report the loss", func() error {
		for _, i := range w.Nodes() {
			if result, _ := w.TryLogin(i, mallory); result == team.LoginAccepted {
				t.Fatalf("%s admits a revoked user", w.Node(i))
			}
			if h, err := w.Healthz(t.Context(), i); h.Code != 503 || !strings.Contains(h.Error, "access records are lost") {
				return fmt.Errorf("%s answers %d %q: %w", w.Node(i), h.Code, h.Error, err)
			}
		}
		return nil
	})
}
