package backup

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
)

// backupVector is testdata/vector.json. Together with v1.backup it lets the
// author of another program check an implementation of the format.
type backupVector struct {
	AgeIdentity string   `json:"age_identity"`
	SignerSeed  string   `json:"signer_seed"`
	Signer      string   `json:"signer"`
	SHA256      string   `json:"sha256"`
	Lines       []string `json:"lines"`
}

func vectorSnapshot() *rescue.Snapshot {
	at := time.Date(2026, 11, 25, 10, 0, 0, 0, time.UTC)
	rec := func(key, value string, rev uint64) stream.Record {
		return stream.Record{Key: key, Revision: rev, At: at.Add(time.Duration(rev) * time.Second), Value: []byte(value)}
	}
	user := strings.Repeat("ab", 32)
	return &rescue.Snapshot{At: at.Add(time.Minute), Level: stream.FirstLevel, Parts: []rescue.Part{
		{Name: rescue.PartUsers, Stream: "KV_UNIBUS_users", Created: at, Records: []stream.Record{rec(user, `{"v":1}`, 3), {Key: "gone", Revision: 4, At: at}}},
		{Name: rescue.PartRooms, Stream: "KV_UNIBUS_rooms", Created: at, Records: []stream.Record{rec("ops", `{"v":1,"room":"ops","description":"<&>"}`, 1)}},
		{Name: rescue.PartMembers, Stream: "KV_UNIBUS_members", Created: at, Records: []stream.Record{rec("ops."+user, "", 1)}},
		{Name: rescue.PartHandles, Stream: "KV_UNIBUS_handles", Created: at, Records: []stream.Record{}},
		{Name: rescue.PartRoomKeys, Stream: "KV_UNIBUS_room_keys", Created: at, Records: []stream.Record{}},
		{Name: rescue.PartAudit, Stream: "UNIBUS_AUDIT", Created: at, Records: []stream.Record{rec("membership-n1", `{"n":7,"seq":9,"hash":"00"}`, 9)}},
	}}
}

// vectorSources is vectorSnapshot and the contents of one room: one file, and two
// messages of a stream whose last message is gone.
func vectorSources() []partSource {
	at := time.Date(2026, 11, 25, 10, 0, 0, 0, time.UTC)
	alice := "UDLVVGABQKYQVN6VJP7NHSLEA45A5YLS6PNKMIZFV4BBU2HXA5IRUVAL"
	messages := []stream.Record{
		{
			Key: "store.ops." + alice + ".deploy.done", Revision: 41, At: at.Add(123456789), Value: []byte("one"),
			Header: nats.Header{"Nats-Msg-Id": {alice + ":a1"}, "Unibus-Msg-Id": {"a1"}},
		},
		{Key: "store.ops." + alice + ".chat", Revision: 43, At: at.Add(time.Second), Value: []byte{}},
	}
	id := strings.Repeat("0f", 16)
	blob, _ := json.Marshal(record.StoredBlob{
		ID:   id,
		Name: "a.txt", Size: 5, SHA256: "2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824", CreatedAt: at, CreatedBy: alice,
	})
	files := []stream.Record{
		{Key: id + ".00000000", Revision: 1, At: at, Value: []byte("hello")},
		{Key: id + ".file", Revision: 2, At: at, Value: blob},
	}
	part := func(name, of string, rs []stream.Record, e stream.Extent) partSource {
		return partSource{name, of, at, func(emit func(stream.Record) error) (stream.Extent, error) {
			for _, r := range rs {
				if err := emit(r); err != nil {
					return e, err
				}
			}
			return e, nil
		}}
	}
	return append(snapshotSources(vectorSnapshot()),
		part("room:ops", "ROOM_ops", messages, stream.Extent{FirstSeq: 41, LastSeq: 44}), part("files:ops",
			"OBJ_UNIBUS_blobs", files, stream.Extent{}))
}

// A backup is refused if the contents of a room are inconsistent: a message of
// another room, a wrong order, a line break in a header, or an incomplete file.
func TestBackupContents(t *testing.T) {
	var good bytes.Buffer
	if _, err := writeLines(&good, snapshotInfo{vectorSnapshot().At, stream.FirstLevel}, vectorSources()); err != nil {
		t.Fatal(err)
	}
	if in, err := readLines(bytes.NewReader(good.Bytes())); err != nil || len(in.rooms) != 1 || in.rooms[0].blobs[0].Name != "a.txt" {
		t.Fatalf("%v", err)
	}
	for name, edit := range map[string][2]string{
		"another room":      {"store.ops.UD", "store.old.UD"},
		"no stored subject": {"store.ops.UD", "feed.ops.UD"},
		"a pattern":         {`.chat"`, `.>"`},
		"an empty token":    {`.chat"`, `..chat"`},
		"a break": {`["a1"]`, `["a1
Nats-Rollup: all"]`},
		"out of order":    {`"rev":43`, `"rev":41`},
		"behind the end":  {`"last_seq":44`, `"last_seq":42`},
		"not the first":   {`"first_seq":41`, `"first_seq":40`},
		"a part twice":    {`{"part":"files:ops"`, `{"part":"room:ops"`},
		"a piece missing": {".00000000", ".00000001"},
		"another content": {"aGVsbG8=", "aGVsbHA="},
		"no file":         {`"key":"0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f.file","rev":2,"data":"`, `"key":"0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f.file","rev":2,"data":"AAAA`},
		"of another id":   {".file", "0.file"},
	} {
		bad := strings.Replace(good.String(), edit[0], edit[1], 1)
		if bad == good.String() {
			t.Fatalf("%s: nothing to replace", name)
		}
		if in, err := readLines(strings.NewReader(bad)); err == nil {
			t.Errorf("%s is taken: %+v", name, in.rooms)
		}
	}
	// A file that was removed during the backup has no end record. It is left
	// out.
	cut := good.String()
	begin := strings.Index(cut, `{"key":"0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f.file"`)
	end := strings.Index(cut, `{"end":"files:ops"`)
	cut = strings.Replace(cut[:begin]+cut[end:], `{"end":"files:ops","count":2}`, `{"end":"files:ops","count":1}`, 1)
	if in, err := readLines(strings.NewReader(cut)); err != nil || in.rooms[0].Files != 0 {
		t.Errorf("a file without an end: %v", err)
	}
}

// A restore needs account BUS even for a backup without messages and files, if it has an archived room with a stream.
func TestHoldsRooms(t *testing.T) {
	for more, want := range map[string]bool{
		`"status":"active","durable":true`:                 false,
		`"status":"archived"`:                              false,
		`"status":"archived","durable":true`:               true,
		`"status":"archived","durable":true,"purged":true`: false,
	} {
		snap := vectorSnapshot()
		snap.Part(rescue.PartRooms).Records[0].Value = []byte(`{"v":1,"room":"ops",` + more + `}`)
		if got := (&Restorable{snap: snap}).HasRoomData(); got != want {
			t.Errorf("%s: %v", more, got)
		}
	}
}

// The format stays as docs/design/backup-format.md describes it: the stored file can be read,
// and the same records give the same plaintext, byte for byte.
func TestBackupVector(t *testing.T) {
	dir := "testdata"
	var v backupVector
	if os.Getenv("UNIBUS_UPDATE") != "" {
		v = newBackupVector(t, dir)
	}
	data, err := os.ReadFile(filepath.Join(dir, "vector.json"))
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(data, &v); err != nil {
		t.Fatal(err)
	}
	b, err := Open(t.Context(), filepath.Join(dir, "v1.backup"), v.Signer)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if b.Digest != v.SHA256 {
		t.Errorf("digest %s, want %s", b.Digest, v.SHA256)
	}
	keys, err := age.ParseIdentities(strings.NewReader(v.AgeIdentity))
	if err != nil {
		t.Fatal(err)
	}
	r, err := b.decrypt(keys)
	if err != nil {
		t.Fatal(err)
	}
	inside, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	if got := strings.Split(strings.TrimSuffix(string(inside), "\n"), "\n"); !slices.Equal(got, v.Lines) {
		t.Errorf("inside is\n%s", inside)
	}
	var out bytes.Buffer
	want := vectorSnapshot()
	if _, err := writeLines(&out, snapshotInfo{want.At, stream.FirstLevel}, vectorSources()); err != nil ||
		!bytes.Equal(out.Bytes(), inside) {
		t.Errorf("%v; what is written is\n%s", err, out.Bytes())
	}
	got, err := b.decode(t.Context(), keys)
	if err != nil {
		t.Fatal(err)
	}
	if fmt.Sprint(got.snap) != fmt.Sprint(want) || len(got.counts) != 8 {
		t.Errorf("read %+v, want %+v", got.snap, want)
	}
	room := *got.rooms[0]
	room.blobs = nil
	if w := (RoomContents{
		Room: "ops", Messages: 2, FirstSeq: 41, LastSeq: 44, Files: 1,
		Bytes: 5, streamBytes: 321,
	}); len(got.rooms) != 1 || fmt.Sprint(room) != fmt.Sprint(w) {
		t.Errorf("read %+v, want %+v", room, w)
	}
	if r := got.snap.Part(rescue.PartMembers).Records[0]; r.Value == nil || len(r.Value) != 0 {
		t.Error("an empty record has become a deleted one")
	}
}

func newBackupVector(t *testing.T, dir string) (v backupVector) {
	key, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	signer, err := nkeys.CreateUser(nkeys.AlgEd25519)
	if err != nil {
		t.Fatal(err)
	}
	seed, _ := signer.Seed()
	v.AgeIdentity, v.SignerSeed = key.String(), string(seed)
	v.Signer, _ = signer.PublicKey()
	var file, lines bytes.Buffer
	snap := vectorSnapshot()
	if _, _, err := (Target{}).write(&file, snapshotInfo{snap.At, stream.FirstLevel}, vectorSources(),
		[]age.Recipient{key.Recipient()}, signer); err != nil {
		t.Fatal(err)
	}
	if _, err := writeLines(&lines, snapshotInfo{snap.At, stream.FirstLevel}, vectorSources()); err != nil {
		t.Fatal(err)
	}
	v.Lines = strings.Split(strings.TrimSuffix(lines.String(), "\n"), "\n")
	if err := os.WriteFile(filepath.Join(dir, "v1.backup"), file.Bytes(), 0o644); err != nil {
		t.Fatal(err)
	}
	b, err := Open(t.Context(), filepath.Join(dir, "v1.backup"), v.Signer)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	v.SHA256 = b.Digest
	data, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "vector.json"), append(data, '\n'), 0o644); err != nil {
		t.Fatal(err)
	}
	return v
}

// backupFixture writes a backup, signed by the given key.
func backupFixture(t *testing.T) (path, signer string, key *age.X25519Identity) {
	t.Helper()
	pair, err := nkeys.CreateUser(nkeys.AlgEd25519)
	if err != nil {
		t.Fatal(err)
	}
	signer, _ = pair.PublicKey()
	if key, err = age.GenerateX25519Identity(); err != nil {
		t.Fatal(err)
	}
	path = filepath.Join(t.TempDir(), "x.backup")
	snap := vectorSnapshot()
	// The file needs several blocks, because the last one is a special case.
	big := rescue.Part{Name: "of tomorrow", Stream: "ROOM_ops", Created: snap.At}
	for i := range 10 {
		big.Records = append(big.Records, stream.Record{
			Key: fmt.Sprintf("%d", i), At: snap.At,
			Value: bytes.Repeat([]byte{byte(i)}, 200<<10),
		})
	}
	snap.Parts = append(snap.Parts, big)
	if _, b, err := (Target{Path: path}).saveToFile(snapshotInfo{snap.At, stream.NewestLevel}, snapshotSources(snap),
		[]age.Recipient{key.Recipient()}, pair); err != nil || b.Signer != signer {
		t.Fatal(err)
	}
	return path, signer, key
}

// A backup is refused if one byte was changed, if it is cut off, or if somebody
// else has signed it.
func TestBackupSignature(t *testing.T) {
	path, signer, key := backupFixture(t)
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if len(whole) < 2*blockSize {
		t.Fatalf("the fixture has %d bytes", len(whole))
	}
	b, err := Open(t.Context(), path, signer)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if in, err := b.decode(t.Context(), []age.Identity{key}); err != nil || len(in.counts) != 7 || in.counts[6] != (PartCount{"of tomorrow", 10}) {
		t.Fatalf("%v %v", in, err)
	}
	try := func(name string, data []byte, by string) {
		t.Helper()
		file := filepath.Join(t.TempDir(), "y.backup")
		if err := os.WriteFile(file, data, 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := Open(t.Context(), file, by); bus.CodeOf(err) != bus.Invalid {
			t.Errorf("%s: %v", name, err)
			if got != nil {
				got.Close()
			}
		}
	}
	for _, at := range []int{
		0, 5, 20, 60, 200, blockSize - 1, blockSize, len(whole) - 500, len(whole) - 89,
		len(whole) - 88, len(whole) - 60, len(whole) - 1,
	} {
		changed := bytes.Clone(whole)
		changed[at] ^= 1
		try(fmt.Sprintf("byte %d changed", at), changed, signer)
	}
	for _, n := range []int{0, 10, 100, 300, blockSize, len(whole) - 100, len(whole) - 1} {
		try(fmt.Sprintf("cut at %d", n), whole[:n], signer)
	}
	try("longer", append(bytes.Clone(whole), '\n'), signer)
	other, _ := nkeys.CreateUser(nkeys.AlgEd25519)
	otherSigner, _ := other.PublicKey()
	try("signed by somebody else", whole, otherSigner)
	try("no signer", whole, "")
	// Recipients are public, so anybody can encrypt a false backup to them. Only
	// the signature shows that it is false.
	forged := &bytes.Buffer{}
	snap := vectorSnapshot()
	if _, _, err := (Target{}).write(forged, snapshotInfo{snap.At, stream.FirstLevel}, snapshotSources(snap),
		[]age.Recipient{key.Recipient()}, other); err != nil {
		t.Fatal(err)
	}
	try("forged", forged.Bytes(), signer)
	try("forged, under the right name", bytes.Replace(forged.Bytes(), []byte(otherSigner), []byte(signer), 1), signer)
}

// If the file changes after the signature was checked, reading it fails.
func TestBackupModifiedAfterVerifyFails(t *testing.T) {
	path, signer, key := backupFixture(t)
	b, err := Open(t.Context(), path, signer)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt([]byte{1, 2, 3, 4}, blockSize+1000); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := b.decode(t.Context(), []age.Identity{key}); err == nil || !strings.Contains(err.Error(), "changed while it was read") {
		t.Errorf("%v", err)
	}
}

// fullDiskWriter is a disk that becomes full after some bytes.
type fullDiskWriter struct{ remaining int }

func (f *fullDiskWriter) Write(p []byte) (int, error) {
	if len(p) > f.remaining {
		return f.remaining, errors.New("no space left on device")
	}
	f.remaining -= len(p)
	return len(p), nil
}

// A failed backup leaves no file, and no backup replaces another file.
func TestBackupWriteIsAtomic(t *testing.T) {
	path, _, key := backupFixture(t)
	before, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	pair, _ := nkeys.CreateUser(nkeys.AlgEd25519)
	snap := vectorSnapshot()
	if _, _, err := (Target{Path: path}).saveToFile(snapshotInfo{snap.At, stream.NewestLevel}, snapshotSources(snap),
		[]age.Recipient{key.Recipient()}, pair); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("over a backup: %v", err)
	}
	broken := append(snapshotSources(snap), partSource{name: "z", forEachRecord: func(func(stream.Record) error) (stream.Extent, error) {
		return stream.Extent{}, errors.New("the stream went away")
	}})
	if _, _, err := (Target{Path: filepath.Join(filepath.Dir(path), "half")}).saveToFile(snapshotInfo{
		snap.At,
		stream.NewestLevel,
	}, broken, []age.Recipient{key.Recipient()}, pair); err == nil {
		t.Error("a source that fails makes a backup")
	}
	entries, err := os.ReadDir(filepath.Dir(path))
	if err != nil || len(entries) != 1 {
		t.Errorf("%v, %v", entries, err)
	}
	if after, err := os.ReadFile(path); err != nil || !bytes.Equal(before, after) {
		t.Errorf("the old backup was touched: %v", err)
	}
	for _, left := range []int{0, 10, 500, 700} {
		if _, _, err := (Target{}).write(&fullDiskWriter{left}, snapshotInfo{snap.At, stream.FirstLevel},
			snapshotSources(snap), []age.Recipient{key.Recipient()}, pair); err == nil {
			t.Errorf("a disk with %d bytes takes a backup", left)
		}
	}
}

// A backup with large messages, from a cluster with a raised max_payload, can be read.
func TestBackupOfLargeMessages(t *testing.T) {
	snap := vectorSnapshot()
	snap.Parts[0].Records[0].Value = make([]byte, 8<<20)
	var out bytes.Buffer
	if _, err := writeLines(&out, snapshotInfo{snap.At, stream.FirstLevel}, snapshotSources(snap)); err != nil {
		t.Fatal(err)
	}
	if in, err := readLines(&out); err != nil || len(in.snap.Parts[0].Records[0].Value) != 8<<20 {
		t.Errorf("%v", err)
	}
}

// A backup must not use up the disk space that a nats-server on the same disk needs.
func TestBackupReservesDiskSpace(t *testing.T) {
	for _, x := range []struct {
		free, size uint64
		written    int
		full       bool
	}{
		{2 << 30, 100 << 30, 1 << 30, false},
		{1 << 30, 100 << 30, 1 << 30, true},
		{600 << 20, 5 << 30, 1 << 30, false},
		{500 << 20, 5 << 30, 1 << 30, true},
		{500 << 20, 5 << 30, 1 << 20, false},
		{50 << 20, 5 << 30, 0, true},
	} {
		w := &diskReserveWriter{Writer: io.Discard, diskSpace: func() (uint64, uint64, error) {
			return x.free, x.size,
				nil
		}, written: x.written}
		_, err := w.Write([]byte("more"))
		if why := new(bus.Error); errors.As(err, &why) != x.full || (x.full && !strings.Contains(why.Hint, "--keep")) {
			t.Errorf("%d of %d bytes are free after %d: %v", x.free, x.size, x.written, err)
		}
	}
	if free, size, err := localfile.DiskSpace(t.TempDir()); free == 0 || size < free || err != nil {
		t.Errorf("%d of %d bytes, %v", free, size, err)
	}
}

// --keep removes only the oldest backups. It keeps the new backup, files with
// other names, and the temporary file of a run that is still working.
func TestBackupKeep(t *testing.T) {
	dir := t.TempDir()
	now := time.Date(2026, 11, 25, 10, 0, 0, 0, time.UTC)
	for _, name := range []string{
		"unibus-20261121T030000Z.backup", "unibus-20261122T030000Z.backup", "unibus-20261123T030000Z.backup", "unibus-20261125T100000Z.backup",
		"unibus-before-upgrade.backup", "notes.txt", ".unibus-20261120T030000Z.backup123", ".unibus-20261125T095900Z.backup77",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(magic+completeHead+"\nage"), 0o600); err != nil {
			t.Fatal(err)
		}
		at := now
		if strings.HasPrefix(name, ".unibus-20261120") {
			at = now.Add(-2 * time.Hour)
		}
		if err := os.Chtimes(filepath.Join(dir, name), at, at); err != nil {
			t.Fatal(err)
		}
	}
	removed, err := Prune(dir, 2, filepath.Join(dir, "unibus-20261125T100000Z.backup"), now)
	for i := range removed {
		removed[i] = filepath.Base(removed[i])
	}
	slices.Sort(removed)
	want := []string{".unibus-20261120T030000Z.backup123", "unibus-20261121T030000Z.backup", "unibus-20261122T030000Z.backup"}
	if err != nil || !slices.Equal(removed, want) {
		t.Errorf("removed %v (%v), want %v", removed, err, want)
	}
}

// FuzzBackupLines: any text gives either an error, or a snapshot that stays the
// same when it is written and read again.
func FuzzBackupLines(f *testing.F) {
	var good bytes.Buffer
	snap := vectorSnapshot()
	if _, err := writeLines(&good, snapshotInfo{snap.At, stream.FirstLevel}, snapshotSources(snap)); err != nil {
		f.Fatal(err)
	}
	f.Add(good.Bytes())
	good.Reset()
	if _, err := writeLines(&good, snapshotInfo{snap.At, stream.FirstLevel}, vectorSources()); err != nil {
		f.Fatal(err)
	}
	f.Add(bytes.Clone(good.Bytes()))
	f.Add([]byte(`{"unibus_snapshot":1}` + "\n" + `{"part":"users"}` + "\n" + `{"end":"users","count":0}` + "\n" + `{"end":"snapshot","count":1}` + "\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		in, err := readLines(bytes.NewReader(data))
		if err != nil {
			return
		}
		snap := in.snap
		if _, err := snap.Check(); err != nil || len(in.counts) != len(snap.Parts) {
			return
		}
		var out bytes.Buffer
		if _, err := writeLines(&out, snapshotInfo{snap.At, stream.FirstLevel}, snapshotSources(snap)); err != nil {
			return // JSON cannot represent this time
		}
		again, err := readLines(&out)
		if err != nil || fmt.Sprint(again.snap.Parts) != fmt.Sprint(snap.Parts) {
			t.Errorf("%v: %+v became %+v", err, snap, again)
		}
	})
}
