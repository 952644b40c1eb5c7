package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/history"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestBackup makes a backup of a live cluster, repairs what can be repaired without
// it, deletes the data of all three nodes, and restores everybody's access and
// messages exactly. The subtests depend on each other.
func TestBackup(t *testing.T) {
	tier.Slow(t, tier.Heavy)
	t.Parallel()
	w := team.Start(t, cluster.Options{Long: true, Lease: cluster.ShortLease})
	w.WriteAdminSeed(w.Admin)
	b := &backupSuite{World: w, dir: t.TempDir()}
	b.createUsersAndRooms()
	for _, s := range []struct {
		name string
		test func(*testing.T)
	}{
		{"what rooms hold", b.storeMessagesAndFiles},
		{"consistent amid changes", b.checkConsistentSnapshots},
		{"create and verify", b.create},
		{"a room that cannot be read", b.checkUnreadableRoom},
		{"a lost room restored", b.checkLostRoomRestored},
		{"scheduled", b.checkScheduledBackup},
		{"refused", b.checkBadFilesRefused},
		{"merge", b.checkMerge},
		{"one room", b.checkRoomRestore},
		{"drill", b.checkDrill},
		{"a frozen stream", b.checkRepairOfSealedStream},
		{"one replica", b.checkReplicasRestored},
		{"one node wiped", b.checkNodeWiped},
		{"an archived room without its messages", b.checkArchivedRoomRestore},
		{"all nodes wiped", b.checkAllNodesWiped},
	} {
		if !t.Run(s.name, s.test) {
			t.FailNow()
		}
	}
}

type backupSuite struct {
	*team.World
	dir string

	alice, bob, carol, dave, erin, frank *team.Person
	file, key, signer                    string

	bus           *nats.Conn      // with the rights of the membership service
	firstMessages []stream.Record // the first messages of room ops
	files         bus.BlobList    // the files of room ops
	lostSeq       uint64          // the number of a message in room ops that no backup has
}

func (b *backupSuite) run(t *testing.T, code int, words string, args ...string) cluster.Result {
	t.Helper()
	r := b.CLI(args...)
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
		t.Errorf("unibusctl %s: exit %d, want %d and %q:\n%s%s", strings.Join(args, " "), r.Code, code, words, r.Stdout, r.Stderr)
	}
	return r
}

// createUsersAndRooms creates the users and rooms. alice and frank are writers, bob is revoked,
// carol is suspended, dave will be revoked after the backup, and erin was removed from
// a room.
func (b *backupSuite) createUsersAndRooms() {
	b.T.Helper()
	b.bus = team.ConnectRoomsAccount(b.T, b.Cluster)
	ctx := b.T.Context()
	b.alice, b.bob, b.carol, b.dave, b.erin = b.AddUser("alice"), b.AddUser("bob"), b.AddUser("carol"), b.AddUser("dave"), b.AddUser("erin")
	b.frank = b.AddUser("frank")
	b.AddRoom("ops", b.alice, bus.RoomOptions{Durable: true, Description: "what was"})
	b.AddRoom("old", b.alice, bus.RoomOptions{})
	b.AddRoom("short", b.alice, bus.RoomOptions{Durable: true, Retention: bus.Retention{MaxMessages: 5, MaxAgeSeconds: 7200}})
	b.AddRoom("quiet", b.alice, bus.RoomOptions{Durable: true})
	b.AddRoom("purged", b.alice, bus.RoomOptions{Durable: true})
	for _, p := range []*team.Person{b.bob, b.carol, b.dave, b.erin, b.frank} {
		b.Join("ops", p, bus.Writer)
	}
	b.Join("short", b.frank, bus.Writer)
	b.Must(b.Store.RevokeUser(ctx, b.bob.Key()))
	b.Must(b.Store.SuspendUser(ctx, b.carol.Key()))
	b.Must(b.Store.RemoveMember(ctx, "ops", b.erin.Key()))
	b.Must(b.Store.ArchiveRoom(ctx, "old", false))
	b.Must(b.Store.ArchiveRoom(ctx, "purged", true))
	for subject, value := range map[string]string{
		"$KV.UNIBUS_room_keys.ops.1." + b.alice.Key().Hex():                         `{"v":1,"sealed":"AAAA"}`,
		"$KV.UNIBUS_users." + team.NewPerson(b.T, "x").Key().Hex():                  `{"v":99,"status":"of tomorrow"}`,
		stream.Subject(stream.Members, "ops."+team.NewPerson(b.T, "y").Key().Hex()): `nonsense`,
	} {
		if _, err := b.StoreConn.Request(subject, []byte(value), cluster.Patience); err != nil {
			b.T.Fatal(err)
		}
	}
}

// storeMessagesAndFiles stores messages and files in the rooms. The room short keeps only its last five
// messages.
func (b *backupSuite) storeMessagesAndFiles(t *testing.T) {
	var err error
	ops, short := b.OpenRoom(t, b.alice, "ops"), b.OpenRoom(t, b.frank, "short")
	for n := range 12 {
		for _, room := range []*sdk.Room{ops, short} {
			if _, err := room.Publish(t.Context(), "t", bytes.Repeat([]byte{byte(n)}, 10_000*n)); err != nil {
				t.Fatal(err)
			}
		}
	}
	if _, err := b.SDK(t, b.alice).PutBlob(t.Context(), "ops", "a file.bin",
		bytes.NewReader(bytes.Repeat([]byte("file"), 100_000)), sdk.BlobOptions{}); err != nil {
		t.Fatal(err)
	}
	if b.files, err = b.SDK(t, b.alice).Blobs(t.Context(), "ops"); err != nil {
		t.Fatal(err)
	}
	if _, err := b.SDK(t, b.alice).PutBlob(t.Context(), "quiet", "empty", bytes.NewReader(nil), sdk.BlobOptions{}); err != nil {
		t.Fatal(err)
	}
}

// storedMessages returns all stored messages of a room, and the range of their sequences.
func (b *backupSuite) storedMessages(t *testing.T, room bus.RoomID) (out []string, at stream.Extent) {
	t.Helper()
	read, err := history.Read(t.Context(), b.bus, room, func(r stream.Record) error {
		if room == "ops" && len(b.firstMessages) < 4 {
			b.firstMessages = append(b.firstMessages, r)
		}
		out = append(out, fmt.Sprintf("%d %s %s %v %x", r.Revision, r.At.Format(time.RFC3339Nano), r.Key, r.Header, sha256.Sum256(r.Value)))
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return out, read.Extent
}

// isRestoredFrom reports whether a room has the messages that it had before, and has skipped all numbers that it may have used since.
func isRestoredFrom(now, before stream.Extent) bool {
	return now.Messages == before.Messages && now.FirstSeq == before.FirstSeq && now.LastSeq > before.LastSeq+1_000_000 &&
		now.Skipped == before.Skipped.Union(bus.SequenceRange(before.LastSeq+1, now.LastSeq))
}

// checkUnreadableRoom checks that no backup is written if the messages of a room cannot be
// read.
func (b *backupSuite) checkUnreadableRoom(t *testing.T) {
	// No node may recreate its stream, not even one that has not seen the room yet.
	b.run(t, 0, "lost", "room", "create", "lost", "--owner", "alice", "--durable")
	out := filepath.Join(b.dir, "lacking.backup")
	create := []string{"--direct", "backup", "create", "--out", out, "--recipients-file", b.key + ".pub"}
	room := b.OpenRoom(t, b.alice, "lost")
	if _, err := room.Publish(t.Context(), "t", []byte("before")); err != nil {
		t.Fatal(err)
	}
	if err := history.Drop(t.Context(), b.bus, "lost"); err != nil {
		t.Fatal(err)
	}
	b.run(t, 1, "room lost has no stream", create...)
	b.checkLostRoom(t, room)
	if left, err := filepath.Glob(filepath.Join(b.dir, "*lacking*")); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
	b.run(t, 2, "membership-bus.nk", append(create, "--membership-seed", filepath.Join(b.dir, "elsewhere.nk"))...)
	r := b.run(t, 0, "wrote", append(create, "--without-messages", "--without-files")...)
	if strings.Contains(r.Stdout, "messages of") {
		t.Errorf("a backup without messages: %s", r.Stdout)
	}
	b.run(t, 0, "not a complete backup: it was made without messages and files",
		"--direct", "restore", out, "--age-identity", b.key, "--merge", "--dry-run")
	b.Must(b.Store.ArchiveRoom(t.Context(), "lost", true))
}

// checkLostRoom checks that a room whose stream was deleted does not silently come back empty. It must
// reject messages and report the loss until an operator gives it an empty stream.
func (b *backupSuite) checkLostRoom(t *testing.T, room *sdk.Room) {
	look := func(what string) { // a changed record makes the recorders look at once
		b.Must(b.Store.PatchRoom(t.Context(), "lost", bus.RoomPatch{Description: &what}))
	}
	look("is it there?")
	cluster.WaitFor(t, 30*time.Second, "the room to be closed on every node", func() error {
		for _, i := range b.Nodes() {
			if h, err := b.Healthz(t.Context(), i); err != nil || h.Code != 200 ||
				!strings.Contains(h.Error, "1 durable rooms have lost their stored messages") {
				return fmt.Errorf("n%d: %d %q (%w)", i, h.Code, h.Error, err)
			}
		}
		return nil
	})
	hurried, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if _, err := room.Publish(hurried, "t", []byte("meanwhile")); err == nil ||
		!strings.Contains(err.Error(), "has lost its stored messages") {
		t.Errorf("a message to a room that has lost its stream: %v", err)
	}
	b.run(t, 2, "restore FILE --merge", "cluster", "check", "--deep")
	b.run(t, 1, "has lost its stored messages", "--direct", "room", "set", "lost", "--max-bytes", "64MiB")
	b.run(t, 0, "missing", "--direct", "cluster", "repair", "ROOM_lost", "--dry-run")
	b.run(t, 0, "has an empty stream", "--direct", "cluster", "repair", "ROOM_lost", "--empty", "--yes")
	b.run(t, 1, "stays as it is", "--direct", "cluster", "repair", "ROOM_lost", "--empty", "--yes")
	look("yes")
	patient, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if _, err := room.Publish(patient, "t", []byte("after")); err != nil {
		t.Errorf("a message to a room that was opened again: %v", err)
	}
}

// waitRecordedRooms waits until every node records that many rooms. A node that has not seen a new room yet
// would recreate its stream.
func (b *backupSuite) waitRecordedRooms(t *testing.T, rooms float64) {
	t.Helper()
	cluster.WaitReady(t, 30*time.Second, "every node to record all rooms", func() error {
		all := b.Metric(cluster.Membership, "unibus_recorder_rooms")
		without := b.Metric(cluster.Membership, "unibus_recorder_unrecorded_rooms")
		if all != 3*rooms || without != 0 {
			return fmt.Errorf("%v rooms, %v of them unrecorded", all, without)
		}
		return nil
	})
}

// checkLostRoomRestored follows the command that the cluster names, while the recorders run. It
// also works after somebody has given the room an empty stream.
func (b *backupSuite) checkLostRoomRestored(t *testing.T) {
	b.waitRecordedRooms(t, 3)
	for _, empty := range []bool{false, true} {
		if err := history.Drop(t.Context(), b.bus, "ops"); err != nil {
			t.Fatal(err)
		}
		if empty {
			b.run(t, 0, "has an empty stream", "--direct", "cluster", "repair", "ROOM_ops", "--empty", "--yes")
		}
		b.run(t, 0, "room ops: 12 messages written", "--direct", "restore", b.file, "--age-identity", b.key, "--merge", "--yes")
		if _, at := b.storedMessages(t, "ops"); !isRestoredFrom(at, stream.Extent{Messages: 12, FirstSeq: 1, LastSeq: 12}) {
			t.Errorf("it holds %+v", at)
		}
	}
}

// checkConsistentSnapshots takes snapshots while changes are made. A snapshot that contains a change
// must contain all earlier ones, although rooms and members are in different streams.
func (b *backupSuite) checkConsistentSnapshots(t *testing.T) {
	view, err := lease.New(lease.Config{Conn: b.StoreConn, Service: "unibusctl", Node: "raw", Keep: access.Keep{EncryptionKeys: true, Raw: true}})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { view.Run(ctx) })
	var made atomic.Int64
	running.Go(func() {
		for ; ctx.Err() == nil && made.Load() < 400; made.Add(1) { // alice may be in 500 rooms at most
			_, _ = b.Store.CreateRoom(ctx, bus.RoomID(fmt.Sprintf("r%d", made.Load())), b.alice.Key(), bus.RoomOptions{})
		}
	})
	defer running.Wait()
	defer cancel()
	const enough = 3
	seen := map[int]bool{}
	for n := 0; n < 20 && (cluster.Full || len(seen) < enough); n++ {
		snap, err := rescue.TakeSnapshot(ctx, view)
		if err != nil {
			t.Fatal(err)
		}
		if len(snap.Differences) > 0 {
			t.Errorf("a sound node is accused: %+v", snap.Differences)
		}
		rooms := map[string]bool{}
		for _, r := range snap.Part(rescue.PartRooms).Records {
			rooms[r.Key] = true
		}
		// The record of a room is written before its owner, so only the newest room
		// can lack one.
		ownerless := len(rooms)
		for _, m := range snap.Part(rescue.PartMembers).Records {
			room, user, _ := strings.Cut(m.Key, ".")
			if !rooms[room] {
				t.Fatalf("a member of room %s, and no such room", room)
			}
			if user == b.alice.Key().Hex() {
				ownerless--
			}
		}
		if ownerless > 1 {
			t.Fatalf("%d rooms without an owner", ownerless)
		}
		seen[len(rooms)] = true
	}
	if len(seen) < enough {
		t.Errorf("20 snapshots saw %d states: too few changes were made between them", len(seen))
	}
	t.Logf("%d different states in snapshots amid %d changes", len(seen), 2*made.Load())
}

// roomContents is the summary of one room in a backup.
type roomContents struct {
	Room      bus.RoomID `json:"room"`
	Messages  uint64     `json:"messages"`
	FirstSeq  uint64     `json:"first_seq"`
	LastSeq   uint64     `json:"last_seq"`
	Files     int        `json:"files"`
	FileBytes int64      `json:"file_bytes"`
}

func (b *backupSuite) create(t *testing.T) {
	b.key = filepath.Join(b.dir, "backup.key")
	b.run(t, 0, "backup.key.pub", "backup", "key", "--out", b.key)
	b.file = filepath.Join(b.dir, "one.backup")
	create := []string{"--direct", "backup", "create", "--out", b.file, "--recipients-file", b.key + ".pub"}
	r := b.run(t, 0, "", append(create, "--json")...)
	var v struct {
		Signer, SHA256 string
		Parts          []struct {
			Part    string
			Records int
		}
		Contents    []roomContents
		Unreadable  []string
		Differences []any
	}
	if err := json.Unmarshal([]byte(r.Stdout), &v); err != nil {
		t.Fatal(err)
	}
	holds := []roomContents{
		{Room: "ops", Messages: 12, FirstSeq: 1, LastSeq: 12, Files: 1, FileBytes: 400_000},
		{Room: "quiet", FirstSeq: 1, Files: 1},
		{Room: "short", Messages: 5, FirstSeq: 8, LastSeq: 12},
	}
	if !slices.Equal(v.Contents, holds) {
		t.Errorf("it holds %+v, want %+v", v.Contents, holds)
	}
	counts := map[string]int{}
	for _, p := range v.Parts {
		counts[p.Part] = p.Records
	}
	if b.signer = v.Signer; counts["users"] != 8 || counts["room_keys"] != 1 || counts["handles"] != 7 ||
		counts["audit"] < 3 || len(v.Unreadable) != 2 || len(v.Differences) != 0 {
		t.Errorf("%+v", v)
	}
	b.run(t, 1, "exists already", create...)
	piped := filepath.Join(b.dir, "piped.backup")
	alone := b.run(t, 0, "", "--direct", "backup", "create", "--out", "-", "--recipients-file", b.key+".pub")
	if err := os.WriteFile(piped, []byte(alone.Stdout), 0o600); err != nil || !strings.Contains(alone.Stderr, "wrote -") {
		t.Errorf("%v: stderr %q", err, alone.Stderr)
	}
	b.run(t, 0, "users 8", "backup", "verify", piped, "--age-identity", b.key) // stdout has the backup and nothing else
	info, err := os.Stat(b.file)
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("mode %v, %v", info.Mode(), err)
	}
	// The file must not show who the users are.
	data, err := os.ReadFile(b.file)
	if err != nil {
		t.Fatal(err)
	}
	for _, secret := range []string{"alice", b.alice.Key().Hex(), b.alice.Key().NKey(), "what was"} {
		if bytes.Contains(data, []byte(secret)) {
			t.Errorf("the backup shows %q", secret)
		}
	}
	b.run(t, 0, "checked only the signature", "backup", "verify", b.file, "--signer", b.signer)
	b.run(t, 0, "users 8", "backup", "verify", b.file, "--age-identity", b.key)
	b.run(t, 0, "17 messages of 2 rooms, 2 files of 2 rooms, 400000 bytes", "backup", "verify", b.file, "--age-identity", b.key)
	other := filepath.Join(b.dir, "other.key")
	b.run(t, 0, "other.key", "backup", "key", "--out", other)
	b.run(t, 1, "not encrypted to this key", "backup", "verify", b.file, "--age-identity", other)
	b.run(t, 1, "exists already", "backup", "key", "--out", b.key)
	b.run(t, 2, "needs a recipient", "--direct", "backup", "create", "--out", filepath.Join(b.dir, "x"))
}

// checkScheduledBackup runs the command of a node's timer, which uses the key of that node.
func (b *backupSuite) checkScheduledBackup(t *testing.T) {
	dir := filepath.Join(b.dir, "kept")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"unibus-20200101T000000Z.backup", "unibus-20200102T000000Z.backup", "mine.backup"} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	env := map[string]string{"UNIBUS_OPS_SEED": "", "UNIBUS_NATS_URL": b.NATSURL(2)}
	r := b.CLIEnvironment(env, nil, "backup", "create", "--membership-seed", filepath.Join(b.Etc(2), "creds", "membership-ctrl.nk"),
		"--dir", dir, "--keep", "2", "--recipients-file", b.key+".pub")
	if r.Code != 0 || !strings.Contains(r.Stdout, "removed") {
		t.Fatalf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, e := range entries {
		names = append(names, e.Name())
	}
	if len(names) != 3 || names[0] != "mine.backup" || names[1] != "unibus-20200102T000000Z.backup" {
		t.Errorf("left are %v", names)
	}
	// The key of the nodes has signed it, which lies beside the ops key.
	complete := filepath.Join(dir, names[len(names)-1])
	b.run(t, 0, "signed by", "backup", "verify", complete)

	// A partial backup doesn't displace it.
	cluster.WaitFor(t, time.Minute, "a backup whose name has a later second", func() error {
		if r := b.CLI("--direct", "backup", "create", "--dir", dir, "--keep", "1", "--without-messages", "--recipients-file", b.key+".pub"); r.Code != 0 {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	b.run(t, 0, "signed by", "backup", "verify", complete)
}

// checkBadFilesRefused checks that a damaged file, or one with another signer, is refused as a
// whole.
func (b *backupSuite) checkBadFilesRefused(t *testing.T) {
	data, err := os.ReadFile(b.file)
	if err != nil {
		t.Fatal(err)
	}
	bad := filepath.Join(b.dir, "bad.backup")
	for name, spoilt := range map[string][]byte{
		"changed": append(append(bytes.Clone(data[:len(data)/2]), data[len(data)/2]^1), data[len(data)/2+1:]...),
		"cut off": data[:len(data)-1000],
		"nothing": nil,
	} {
		if err := os.WriteFile(bad, spoilt, 0o600); err != nil {
			t.Fatal(err)
		}
		for _, command := range [][]string{{"backup", "verify"}, {"--direct", "restore", "--merge", "--yes"}, {"backup", "drill"}} {
			if r := b.CLI(append(command, bad, "--age-identity", b.key)...); r.Code != 1 || !strings.Contains(r.Stderr, "refused") {
				t.Errorf("%s, %v: exit %d: %s%s", name, command, r.Code, r.Stdout, r.Stderr)
			}
		}
	}
	stranger := team.NewPerson(t, "stranger")
	b.run(t, 1, "signed by", "--direct", "restore", b.file, "--age-identity", b.key, "--signer", stranger.Key().NKey(), "--merge", "--yes")
}

// checkMerge checks that a restore never gives back access that was taken away after the
// backup.
func (b *backupSuite) checkMerge(t *testing.T) {
	ctx := t.Context()
	b.Must(b.Store.RevokeUser(ctx, b.dave.Key()))
	restore := []string{"--direct", "restore", b.file, "--age-identity", b.key}
	b.run(t, 1, "not empty", append(restore, "--yes")...)
	b.run(t, 2, "needs --yes", append(restore, "--merge")...)
	before := b.CountRevisions(t, stream.Users, "*")
	for _, how := range []string{"--dry-run", "--yes"} {
		r := b.run(t, 0, "dave is revoked here", append(restore, "--merge", how)...)
		if !strings.Contains(r.Stdout, "skipped users "+b.dave.Key().Hex()) {
			t.Errorf("%s: %s", how, r.Stdout)
		}
	}
	b.WantLoginResult(team.LoginDenied, b.dave)
	b.WantLoginResult(team.LoginAccepted, b.alice)
	if after := b.CountRevisions(t, stream.Users, "*"); fmt.Sprint(before) != fmt.Sprint(after) {
		t.Errorf("a restore has written over users: %v, then %v", before, after)
	}
}

// checkRoomRestore purges an encrypted room by mistake, and brings it back: its member can read it
// again. What was deleted singly since the backup stays deleted.
func (b *backupSuite) checkRoomRestore(t *testing.T) {
	file := filepath.Join(b.dir, "vault.backup")
	kept := filepath.Join(b.dir, "kept.txt")
	wrong := filepath.Join(b.dir, "wrong.txt")
	if err := errors.Join(os.WriteFile(kept, []byte("kept"), 0o600), os.WriteFile(wrong, []byte("wrong"), 0o600)); err != nil {
		t.Fatal(err)
	}
	b.run(t, 0, "", "room", "create", "vault", "--durable", "--encrypted")
	if r := b.CLIEnvironment(nil, strings.NewReader("first\na password\nthird\n"), "room", "pub", "vault", "-"); r.Code != 0 {
		t.Fatal(r.Stderr)
	}
	b.run(t, 0, "", "room", "put", "vault", kept, wrong)
	b.run(t, 0, "wrote", "--direct", "backup", "create", "--out", file, "--recipients-file", b.key+".pub")
	restore := []string{"--direct", "restore", file, "--age-identity", b.key, "--yes"}

	b.run(t, 0, "", "room", "delete-message", "vault", "2", "--yes")
	b.run(t, 0, "", "room", "rm", "vault", "wrong.txt", "--yes")
	r := b.run(t, 0, "room vault: 2 messages there already", append(restore, "--merge", "--dry-run")...)
	if !strings.Contains(r.Stdout, "room vault: 1 files skipped: deleted here since") {
		t.Errorf("with --merge: %s", r.Stdout)
	}
	b.run(t, 0, "", "room", "archive", "vault", "--messages", "purge", "--yes")
	b.run(t, 0, "was purged here", append(restore, "--merge", "--dry-run")...)
	r = b.run(t, 0, "room vault: 2 messages written", append(restore, "--room", "vault")...)
	if !strings.Contains(r.Stdout, "room vault: 1 files written") ||
		!strings.Contains(r.Stdout, "room vault: 1 files skipped: deleted here since") {
		t.Errorf("restored: %s", r.Stdout)
	}
	cluster.WaitFor(t, 10*time.Second, "the room to be readable", func() error {
		if r := b.CLI("room", "history", "vault"); !strings.Contains(r.Stdout, "first") ||
			!strings.Contains(r.Stdout, "third") || strings.Contains(r.Stdout, "password") {
			return fmt.Errorf("it says %s%s", r.Stdout, r.Stderr)
		}
		return nil
	})
	b.run(t, 0, "kept", "room", "get", "vault", "kept.txt", "-")
	b.run(t, 1, "no file wrong.txt", "room", "get", "vault", "wrong.txt", "-")

	b.run(t, 1, "only its members can read it", "backup", "extract", file,
		"--age-identity", b.key, "--room", "vault", "--out", filepath.Join(b.dir, "x"))
	out := filepath.Join(b.dir, "ops")
	b.run(t, 0, "12", "backup", "extract", file, "--age-identity", b.key, "--room", "ops", "--out", out)
	output, err := os.ReadFile(filepath.Join(out, "messages.jsonl"))
	if err != nil || bytes.Count(output, []byte(`"handle":"alice"`)) != 12 {
		t.Errorf("messages.jsonl: %v, %.300s", err, output)
	}
	if data, err := os.ReadFile(filepath.Join(out, "files", "a file.bin")); err != nil ||
		!bytes.Equal(data, bytes.Repeat([]byte("file"), 100_000)) {
		t.Errorf("the file has %d bytes, %v", len(data), err)
	}
}

// checkDrill restores into a temporary server, and must leave no files behind.
func (b *backupSuite) checkDrill(t *testing.T) {
	tmp := t.TempDir()
	started := time.Now()
	r := b.CLIEnvironment(map[string]string{"TMPDIR": tmp, "UNIBUS_OPS_SEED": ""}, nil, "backup", "drill", b.file,
		"--age-identity", b.key, "--signer", b.signer, "--nats-server", filepath.Join(b.Bin, "nats-server"), "--json")
	var v struct {
		Verified int
		Parts    []rescue.PartReport
		Contents []struct {
			Room, What, Done string
			Count            int
			Verified         bool
		}
	}
	if err := json.Unmarshal([]byte(r.Stdout), &v); err != nil || r.Code != 0 || v.Verified < 15 {
		t.Errorf("exit %d, %v: %s%s", r.Code, err, r.Stdout, r.Stderr)
	}
	if got, want := fmt.Sprint(v.Contents), "[{ops messages write 12 true} {ops files write 1 true} {quiet files write 1 true} {short messages write 5 true}]"; got != want {
		t.Errorf("of rooms: %s, want %s", got, want)
	}
	if left, err := os.ReadDir(tmp); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
	t.Logf("drill: %d records verified in %s", v.Verified, time.Since(started).Round(time.Millisecond))
}

// checkRepairOfSealedStream checks that `cluster repair` recreates a stream that accepts no writes,
// without using a revision twice. It must refuse to touch a stream that accepts them.
func (b *backupSuite) checkRepairOfSealedStream(t *testing.T) {
	copies := t.TempDir()
	repair := func(name, dir string, more ...string) []string {
		return append([]string{"--direct", "cluster", "repair", name, "--save", filepath.Join(copies, dir)}, more...)
	}
	b.run(t, 1, "takes writes", repair("users", "healthy", "--yes")...)
	if _, err := os.Stat(filepath.Join(copies, "healthy")); err == nil {
		t.Error("a refused repair has left a copy")
	}
	before, revisions := b.allRecords(t), b.revisions(t)
	audited := b.run(t, 0, "", "--direct", "audit", "verify")
	for _, s := range []struct{ name, stream string }{{"users", "KV_UNIBUS_users"}, {"audit", "UNIBUS_AUDIT"}} {
		team.EditStream(t, b.Ops(), s.stream, team.SealStream)
		started := time.Now()
		b.run(t, 0, "made "+s.stream+" again", repair(s.name, s.name, "--yes")...)
		t.Logf("repaired %s in %s", s.stream, time.Since(started).Round(time.Millisecond))
		b.WaitHealthy(60 * time.Second)
	}
	b.compare(t, before, b.allRecords(t))
	after := b.revisions(t)
	for key, was := range revisions {
		if after[key] <= was {
			t.Errorf("the record of %s had revision %d and has %d", key, was, after[key])
		}
	}
	if r := b.run(t, 0, "", "--direct", "audit", "verify"); r.Code != 0 {
		t.Errorf("the audit was right and is not: %s, then %s", audited.Stdout, r.Stdout)
	}
	b.run(t, 0, "cluster.repair", "--direct", "audit", "list")
	b.WaitForLogin(b.alice, b.Nodes()...)
	b.WantLoginResult(team.LoginDenied, b.bob)
	late := team.NewPerson(t, "late")
	b.run(t, 0, "added user", "--direct", "user", "add", "--handle", "late", "--sign-pub", late.Key().NKey())
	b.WaitForLogin(late, b.Nodes()...)
	if !cluster.Full {
		return
	}
	// A stream that a server restart may fix is not deleted. Without its subjects a stream looks
	// healthy, but acknowledges no write.
	listens := func(to string) func(*jetstream.StreamConfig) {
		return func(c *jetstream.StreamConfig) { c.Subjects = []string{to} }
	}
	team.EditStream(t, b.Ops(), "KV_UNIBUS_handles", listens("hangs.>"))
	b.run(t, 0, "first restart the server that leads it, on n", "--direct", "cluster", "repair", "handles", "--dry-run")
	b.run(t, 1, "may cure that without deleting anything", repair("handles", "hangs", "--yes")...)
	team.EditStream(t, b.Ops(), "KV_UNIBUS_handles", listens("$KV.UNIBUS_handles.>"))
	// After an interrupted repair the stream may be missing. It is then recreated from
	// the saved copy, but never over a stream that has records.
	before = b.allRecords(t)
	from := []string{"--direct", "cluster", "repair", "handles", "--yes", "--from", filepath.Join(copies, "handles")}
	team.EditStream(t, b.Ops(), "KV_UNIBUS_handles", team.SealStream)
	b.run(t, 2, "needs --yes", repair("handles", "handles")...)
	b.run(t, 1, "holds records", from...)
	b.run(t, 0, "frozen", "--direct", "cluster", "repair", "handles", "--dry-run")
	if err := b.DeleteStream("KV_UNIBUS_handles"); err != nil {
		t.Fatal(err)
	}
	b.run(t, 0, "missing", "--direct", "cluster", "repair", "handles", "--dry-run")
	b.run(t, 0, "made KV_UNIBUS_handles again", from...)
	b.WaitHealthy(60 * time.Second)
	b.compare(t, before, b.allRecords(t))
}

// checkReplicasRestored checks that `cluster replicas` gives streams three replicas again,
// without recreating them.
func (b *backupSuite) checkReplicasRestored(t *testing.T) {
	nc, before := b.Ops(), b.allRecords(t)
	for _, name := range []string{"KV_UNIBUS_users", "KV_UNIBUS_handles"} {
		team.EditStream(t, nc, name, func(c *jetstream.StreamConfig) { c.Replicas = 1 })
	}
	team.EditStream(t, nc, "KV_UNIBUS_room_keys", func(c *jetstream.StreamConfig) { c.MaxAge = time.Hour })
	b.run(t, 1, "max_age", "--direct", "cluster", "replicas", "3")
	team.EditStream(t, nc, "KV_UNIBUS_room_keys", func(c *jetstream.StreamConfig) { c.MaxAge = 0 })
	b.run(t, 1, "three replicas", "--direct", "cluster", "replicas", "1")
	r := b.run(t, 0, "", "--direct", "cluster", "replicas", "3", "--json")
	var v struct {
		Streams []rescue.ReplicaResult
		Proven  bool
	}
	if err := json.Unmarshal([]byte(r.Stdout), &v); err != nil || !v.Proven || len(v.Streams) != len(stream.Definitions()) {
		t.Fatalf("%v: %s%s", err, r.Stdout, r.Stderr)
	}
	for _, s := range v.Streams {
		raised := s.Stream == "KV_UNIBUS_users" || s.Stream == "KV_UNIBUS_handles"
		if s.Replicas != 3 || s.FollowersCurrent != 2 || !s.Written || (s.Was == 1) != raised {
			t.Errorf("%+v", s)
		}
	}
	b.compare(t, before, b.allRecords(t))
	b.WaitHealthy(60 * time.Second)
}

// checkNodeWiped checks that the others fill a node that has lost its disk. After that, the
// cluster must survive the loss of another node. Meanwhile an archived room loses its
// stream, which no start of a service may hide.
func (b *backupSuite) checkNodeWiped(t *testing.T) {
	b.run(t, 0, "archived room short", "--direct", "room", "archive", "short", "--yes")
	if err := history.Drop(t.Context(), b.bus, "short"); err != nil {
		t.Fatal(err)
	}
	before := b.allRecords(t)
	b.Kill(3)
	meanwhile := team.NewPerson(t, "meanwhile")
	cluster.WaitFor(t, 60*time.Second, "a change without the third node", func() error {
		if r := b.CLI("--direct", "user", "add", "--handle", "meanwhile", "--sign-pub", meanwhile.Key().NKey()); r.Code != 0 {
			return fmt.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
		}
		return nil
	})
	b.wipe(t, 3)
	b.StartNode(3)
	started := time.Now()
	cluster.WaitFor(t, 90*time.Second, "three current replicas of everything", func() error {
		for _, h := range stream.HealthOfAll(t.Context(), b.StoreConn) {
			if h.Err != nil || h.Leader == "" || h.FollowersCurrent != 2 {
				return fmt.Errorf("%s: leader %q, %d followers current: %w", h.Stream, h.Leader, h.FollowersCurrent, h.Err)
			}
		}
		return nil
	})
	t.Logf("filled again after %s", time.Since(started).Round(time.Millisecond))
	b.WaitHealthy(60 * time.Second)
	b.Kill(1)
	cluster.WaitFor(t, 60*time.Second, "a change with the node that was wiped as half of the quorum", func() error {
		if r := b.CLIEnvironment(map[string]string{"UNIBUS_NATS_URL": b.NATSURL(3)}, nil,
			"--direct", "room", "create", "after", "--owner", "alice"); r.Code != 0 {
			return fmt.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
		}
		return nil
	})
	b.StartNode(1)
	b.WaitHealthy(60 * time.Second)
	after := b.allRecords(t)
	for k, v := range before {
		if after[k] != v {
			t.Errorf("%s was %s and is %q", k, v, after[k])
		}
	}
}

// checkArchivedRoomRestore checks that a restore brings back the messages of an archived room, also
// into an empty stream.
func (b *backupSuite) checkArchivedRoomRestore(t *testing.T) {
	b.run(t, 1, "room short has no stream", "--direct", "backup", "create", "--out",
		filepath.Join(b.dir, "short.backup"), "--recipients-file", b.key+".pub")
	if err := history.Ensure(t.Context(), b.bus, "short", bus.Retention{}, "", stream.NewestLevel); err != nil {
		t.Fatal(err)
	}
	// The services make the empty stream small, and note that.
	cluster.WaitFor(t, 20*time.Second, "the room to be small", func() error { // a node has just come back
		return change.SetReservedBytes(t.Context(), b.Store, "short", 64<<10)
	})
	b.run(t, 0, "room short: 5 messages written", "--direct", "restore", b.file, "--age-identity", b.key, "--merge", "--yes")
	if _, at := b.storedMessages(t, "short"); !isRestoredFrom(at, stream.Extent{Messages: 5, FirstSeq: 8, LastSeq: 12}) {
		t.Errorf("it holds %+v", at)
	}
}

// revisions returns the revision of each user, by hex key.
func (b *backupSuite) revisions(t *testing.T) map[string]uint64 {
	t.Helper()
	var v struct{ Users []bus.UserInfo }
	r := b.run(t, 0, "", "--direct", "user", "list", "--json")
	if err := json.Unmarshal([]byte(r.Stdout), &v); err != nil {
		t.Fatal(err)
	}
	out := map[string]uint64{}
	for _, u := range v.Users {
		out[u.SignPub.Hex()] = u.Revision
	}
	return out
}

// wipe deletes the data of a stopped node.
func (b *backupSuite) wipe(t *testing.T, i int) {
	t.Helper()
	if err := os.RemoveAll(filepath.Join(b.NodeDir(i), "state")); err != nil {
		t.Fatal(err)
	}
}

// checkAllNodesWiped deletes the data of all three nodes and restores the backup.
func (b *backupSuite) checkAllNodesWiped(t *testing.T) {
	b.run(t, 0, "owned by alice", "--direct", "room", "create", "unused", "--owner", "alice", "--durable")
	b.run(t, 0, "archived room unused", "--direct", "room", "archive", "unused", "--yes")
	b.run(t, 0, "room grown", "room", "create", "grown")
	b.run(t, 0, "updated room grown", "room", "set", "grown", "--durable")
	ida := team.NewPerson(t, "ida")
	b.AddSSOUser(t, ida, "grown")
	b.file = filepath.Join(b.dir, "two.backup")
	create := []string{"--direct", "backup", "create", "--out", b.file, "--recipients-file", b.key + ".pub"}
	if cluster.Full {
		b.checkLargeBackup(t, create...)
	} else {
		b.run(t, 0, "wrote", create...)
	}
	old := b.allRecords(t)
	output, at := map[bus.RoomID][]string{}, map[bus.RoomID]stream.Extent{}
	rooms := []bus.RoomID{"ops", "short"}
	if cluster.Full {
		rooms = append(rooms, "large")
	}
	for _, room := range rooms {
		output[room], at[room] = b.storedMessages(t, room)
	}
	listening := b.subscribeFrank(t)
	for _, i := range b.Nodes() {
		b.Kill(i)
	}
	for _, i := range b.Nodes() {
		b.wipe(t, i)
	}
	for _, i := range b.Nodes() {
		b.StartNode(i)
	}
	b.WaitHealthy(90 * time.Second)
	cluster.WaitFor(t, 30*time.Second, "nobody to be admitted", func() error {
		if v, err := b.TryLogin(1, b.alice); !errors.Is(err, io.EOF) {
			return fmt.Errorf("%s: %w", v, err)
		}
		return nil
	})
	restore := []string{"--direct", "restore", b.file, "--age-identity", b.key, "--revoked", "alice"}
	b.run(t, 0, "room short: 5 messages would be written", append(restore, "--dry-run")...)
	alone := filepath.Join(b.dir, "alone", "ops.nk")
	seed, err := os.ReadFile(b.Seed("ops"))
	if err = errors.Join(err, os.Mkdir(filepath.Dir(alone), 0o700), os.WriteFile(alone, seed, 0o600)); err != nil {
		t.Fatal(err)
	}
	b.run(t, 0, "archived rooms get no stream",
		append([]string{"--ops-seed", alone}, append(restore, "--dry-run", "--without-messages", "--without-files")...)...)
	b.WantLoginClosed(b.Admin)
	// A restore refuses a room whose stream has other messages. It continues one that
	// an interrupted restore has left half full.
	b.createRoomStream(t, "short",
		stream.Record{Key: protocol.StoreSubject("short", b.frank.Key(), "t"), Revision: 8, At: time.Now(), Value: []byte("another")})
	b.run(t, 1, "messages of room short: the room has other messages here, up to 8", append(restore, "--yes")...)
	if err := history.Drop(t.Context(), b.bus, "short"); err != nil {
		t.Fatal(err)
	}
	b.createRoomStream(t, "ops", b.firstMessages...)
	if cluster.Full {
		b.checkKilledRestore(t, append(restore, "--yes")...)
	}
	started := time.Now()
	r := b.run(t, 0, "read back as they must be", append(restore, "--yes")...)
	t.Logf("restored in %s: %s", time.Since(started).Round(time.Millisecond), r.Stdout)
	for room, want := range output {
		if got, now := b.storedMessages(t, room); !slices.Equal(got, want) || !isRestoredFrom(now, at[room]) {
			t.Errorf("room %s holds %v\n%s\nwant %v\n%s", room, now, strings.Join(got, "\n"), at[room], strings.Join(want, "\n"))
		}
	}
	b.checkStreamSettings(t)
	b.WaitForLogin(b.Admin, b.Nodes()...)
	b.WantLoginResult(team.LoginAccepted, b.erin)
	for _, p := range []*team.Person{b.alice, b.bob, b.carol, b.dave} {
		b.WantLoginResult(team.LoginDenied, p)
	}
	now := b.allRecords(t)
	key := "users " + b.alice.Key().Hex()
	if !strings.Contains(now[key], `"status":"revoked"`) || !strings.Contains(old[key], `"status":"active"`) {
		t.Errorf("alice, who was revoked since, is now %s", now[key])
	}
	delete(old, key)
	delete(now, key)
	b.compare(t, old, now)
	b.checkRoomContinues(t)
	b.WantLoginResult(team.LoginAccepted, ida)
	if r := b.run(t, 0, "issuer: https://id.example.org", "access", "export"); strings.Contains(r.Stdout, "ida") {
		t.Errorf("the export names a user with an account:\n%s", r.Stdout)
	}
	select {
	case text := <-listening:
		if text != "on" {
			t.Errorf("whoever listened all the time hears %q", text)
		}
	case <-time.After(time.Minute):
		t.Error("whoever listened all the time hears nothing new")
	}
	b.run(t, 0, "0 records written", append(restore, "--yes")...)
	create[4] = filepath.Join(b.dir, "three.backup")
	cluster.WaitFor(t, 30*time.Second, "a backup of the restored cluster, with an archived room that was never used", func() error {
		if r := b.CLI(create...); r.Code != 0 {
			return errors.New(r.Stderr)
		}
		return nil
	})
	b.run(t, 0, "cluster.restore", "--direct", "audit", "list")
	b.run(t, 1, "is taken by", "--direct", "user", "add", "--handle", "erin", "--sign-pub", team.NewPerson(t, "z").Key().NKey())
	b.run(t, 1, "belongs to a revoked user", "--direct", "user", "add",
		"--handle", "bob", "--sign-pub", team.NewPerson(t, "z").Key().NKey())
	if p := team.NewPerson(t, "new"); true {
		b.run(t, 0, "added user", "--direct", "user", "add", "--handle", "new", "--sign-pub", p.Key().NKey())
		b.WaitForLogin(p, b.Nodes()...)
	}
	b.run(t, 1, "not empty", append(restore, "--yes")...)
}

// subscribeFrank subscribes frank to ops. He receives one message that is not in the backup,
// and must later receive the new ones.
func (b *backupSuite) subscribeFrank(t *testing.T) <-chan string {
	t.Helper()
	received := make(chan string, 100)
	room := b.OpenRoom(t, b.frank, "ops")
	_, err := room.Subscribe(t.Context(), sdk.SubscribeOptions{}, func(m sdk.Message) { received <- string(m.Data) })
	if err == nil {
		b.lostSeq, err = room.Publish(t.Context(), "t", []byte("to be lost"))
	}
	if err != nil {
		t.Fatal(err)
	}
	select {
	case <-received:
	case <-time.After(cluster.Patience):
		t.Fatal("nothing is heard")
	}
	return received
}

// checkLargeBackup backs up a room of half a gigabyte. The command must not hold all of it in
// memory.
func (b *backupSuite) checkLargeBackup(t *testing.T, create ...string) {
	const messages, size = 8 << 10, 64 << 10
	b.AddRoom("large", b.alice, bus.RoomOptions{Durable: true, Retention: bus.Retention{MaxBytes: 1 << 30}})
	cluster.WaitFor(t, 30*time.Second, "the stream of the room", func() error {
		_, err := history.Read(t.Context(), b.bus, "large", func(stream.Record) error { return nil })
		return err
	})
	js, err := jetstream.New(b.bus, jetstream.WithPublishAsyncMaxPending(64))
	if err != nil {
		t.Fatal(err)
	}
	subject := protocol.StoreSubject("large", b.alice.Key(), "t")
	for n := range messages {
		if _, err := js.PublishAsync(subject, binary.BigEndian.AppendUint64(make([]byte, size), uint64(n)),
			jetstream.WithStallWait(20*time.Second)); err != nil {
			t.Fatal(err)
		}
	}
	select {
	case <-js.PublishAsyncComplete():
	case <-time.After(2 * time.Minute):
		t.Fatal("the messages are not stored")
	}
	started := time.Now()
	var most int64
	b.runWatched(t, create, func(p *os.Process, _ string) { most = max(most, peakMemory(p)) })
	t.Logf("a backup of %d MiB took %s; unibusctl had %d MiB", messages*size>>20, time.Since(started).Round(time.Millisecond), most>>10)
	if most == 0 || most > 192<<10 {
		t.Errorf("unibusctl had %d KiB", most)
	}
}

// checkKilledRestore kills a restore in the middle of a room. Until the same command has completed
// it, nobody may connect.
func (b *backupSuite) checkKilledRestore(t *testing.T, restore ...string) {
	r := b.runWatched(t, restore, func(p *os.Process, output string) {
		if strings.Contains(output, "room large") {
			_ = p.Kill()
		}
	})
	if r.Code == 0 || !strings.Contains(r.Stderr, "room large") {
		t.Errorf("it was not killed in time: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	b.WantLoginClosed(b.Admin)
}

// runWatched runs unibusctl, and calls look with its process and output every 20 ms.
func (b *backupSuite) runWatched(t *testing.T, args []string, look func(p *os.Process, output string)) cluster.Result {
	t.Helper()
	output, err := os.Create(filepath.Join(t.TempDir(), "said"))
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close() //nolint:errcheck // only its name is used
	cmd := exec.CommandContext(t.Context(), filepath.Join(b.Bin, "unibusctl"), args...)
	for k, v := range b.CLIEnv(filepath.Join(b.Dir, "admin.nk")) {
		cmd.Env = append(cmd.Env, k+"="+v)
	}
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, output
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		text, _ := os.ReadFile(output.Name()) // the test created the file
		select {
		case err := <-ended:
			if exit := new(exec.ExitError); err != nil && !errors.As(err, &exit) {
				t.Fatal(err)
			}
			return cluster.Result{Stdout: out.String(), Stderr: string(text), Code: cmd.ProcessState.ExitCode()}
		case <-tick.C:
			look(cmd.Process, string(text))
		}
	}
}

// peakMemory returns the peak memory of a process in KiB, or 0 if it has ended.
func peakMemory(p *os.Process) (kib int64) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Pid))
	if err != nil {
		return 0
	}
	_, peak, _ := strings.Cut(string(status), "VmHWM:")
	_, _ = fmt.Sscan(peak, &kib)
	return kib
}

// createRoomStream creates the stream of a room that does not exist yet.
func (b *backupSuite) createRoomStream(t *testing.T, room bus.RoomID, messages ...stream.Record) {
	t.Helper()
	ctx, last := t.Context(), len(messages)-1
	r, err := history.BeginRestore(ctx, b.bus, room, bus.Retention{},
		stream.Extent{Messages: uint64(len(messages)), FirstSeq: messages[0].Revision, LastSeq: messages[last].Revision},
		stream.NewestLevel)
	for _, m := range messages {
		if err == nil {
			err = r.Write(ctx, m)
		}
	}
	if err == nil {
		err = r.Finish(ctx)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// checkStreamSettings checks that the restored streams have exactly the settings that the
// recorder would give them.
func (b *backupSuite) checkStreamSettings(t *testing.T) {
	js, err := jetstream.New(b.bus)
	if err != nil {
		t.Fatal(err)
	}
	for room, keep := range map[bus.RoomID]bus.Retention{"ops": {}, "short": {MaxMessages: 5, MaxAgeSeconds: 7200}} {
		s, err := js.Stream(t.Context(), protocol.RoomStream(room))
		if err != nil {
			t.Fatal(err)
		}
		got, want := s.CachedInfo().Config, history.Stream(room, keep, stream.NewestLevel)
		now, _, _ := b.View.State().Room(room)
		if err := stream.Verify(got, want); err != nil || (got.MaxBytes != want.MaxBytes &&
			(now.Status == bus.RoomActive || got.MaxBytes > want.MaxBytes)) {
			t.Errorf("%s: %v, %d bytes", room, err, got.MaxBytes) // an archived room gives space back soon
		}
	}
}

// checkRoomContinues checks that a member of a restored room finds its messages and files, and
// receives new messages after them.
func (b *backupSuite) checkRoomContinues(t *testing.T) {
	b.WaitForLogin(b.frank, b.Nodes()...)
	api := b.SDK(t, b.frank)
	history, _, err := api.Messages(t.Context(), "ops", sdk.MessageQuery{})
	if err != nil || len(history) != 12 || history[11].Seq != 12 ||
		len(history[11].Data) != 110_000 || history[11].NKey != b.alice.Key().NKey() {
		t.Errorf("%d messages, %v", len(history), err)
	}
	received := make(chan uint64, 100)
	room := b.OpenRoom(t, b.frank, "ops")
	subscription, err := room.Subscribe(t.Context(),
		sdk.SubscribeOptions{From: sdk.FromSequence(11)}, func(m sdk.Message) { received <- m.Seq })
	if err != nil {
		t.Fatal(err)
	}
	defer subscription.Unsubscribe()
	seq, err := room.Publish(t.Context(), "t", []byte("on"))
	if err != nil || seq <= b.lostSeq {
		t.Errorf("the first new message has sequence %d, and a lost one had %d: %v", seq, b.lostSeq, err)
	}
	for _, want := range []uint64{11, 12, seq} {
		select {
		case got := <-received:
			if got != want {
				t.Errorf("heard %d, want %d", got, want)
			}
		case <-time.After(cluster.Patience):
			t.Fatalf("%d is not heard", want)
		}
	}
	var file bytes.Buffer
	if _, err := api.GetBlob(t.Context(), "ops", "a file.bin", &file, sdk.BlobOptions{}); err != nil ||
		!bytes.Equal(file.Bytes(), bytes.Repeat([]byte("file"), 100_000)) {
		t.Errorf("the file has %d bytes, %v", file.Len(), err)
	}
	if list, err := api.Blobs(t.Context(), "ops"); err != nil || fmt.Sprint(list.Blobs) != fmt.Sprint(b.files.Blobs) {
		t.Errorf("files %+v, want %+v, %v", list.Blobs, b.files.Blobs, err)
	}
}

// compare checks that two states have the same records.
func (b *backupSuite) compare(t *testing.T, before, after map[string]string) {
	t.Helper()
	for k, v := range before {
		if after[k] != v {
			t.Errorf("%s was %s and is %q", k, v, after[k])
		}
	}
	for k, v := range after {
		if _, ok := before[k]; !ok {
			t.Errorf("%s was nothing and is %s", k, v)
		}
	}
}

// reservedBytesField matches the storage that an archived room reserves. The services update it whenever they measure it.
var reservedBytesField = regexp.MustCompile(`,"holds":\d+`)

// allRecords returns the records of all buckets, as any client reads them.
func (b *backupSuite) allRecords(t *testing.T) map[string]string {
	t.Helper()
	nc := b.Ops()
	js, err := nc.JetStream(nats.MaxWait(5 * time.Second))
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]string{}
	for _, bucket := range []string{stream.Users, stream.Handles, stream.RoomKeys} {
		store, err := js.KeyValue(bucket)
		if err != nil {
			t.Fatal(err)
		}
		keys, err := store.Keys()
		if err != nil {
			t.Fatal(err)
		}
		slices.Sort(keys)
		for _, k := range keys {
			if strings.HasPrefix(k, "_") {
				continue
			}
			e, err := store.Get(k)
			if err != nil {
				t.Fatalf("%s %q: %v", bucket, k, err)
			}
			out[strings.TrimPrefix(bucket, "UNIBUS_")+" "+k] = reservedBytesField.ReplaceAllString(string(e.Value()), "")
		}
	}
	return out
}
