package backup_test

import (
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

// Random sequences of complete, partial, incomplete and failed backups, some by rc.8, are written into one directory and
// pruned. After each, the newest copy of everything that still exists is there, a drill and a recovery choose the newest
// complete backup, and needless files are gone. UNIBUS_MODEL_SEED repeats one seed, and UNIBUS_FULL=1 runs many more.
func TestBackupSequences(t *testing.T) {
	first, seeds := uint64(1), uint64(9)
	if os.Getenv("UNIBUS_FULL") != "" {
		seeds = 500
	}
	if seed, err := strconv.ParseUint(os.Getenv("UNIBUS_MODEL_SEED"), 10, 64); err == nil {
		first, seeds = seed, 1
	}

	for seed := first; seed < first+seeds; seed++ {
		m := newModel(t, seed)
		for range 40 {
			m.changeCluster()
			m.backUp()
			m.checkNewestCopies()
			m.checkSpace()
			m.checkChoice()
		}
	}
}

// Frequent small backups of rc.8 look complete until they are opened, and must not hide the nightly one.
func TestManyOldPartialBackups(t *testing.T) {
	m := newModel(t, 0)
	m.keep = 100
	m.run(conditions{isOldRelease: true})
	for range 23 {
		m.run(conditions{isOldRelease: true, noMessages: true})
	}
	m.checkChoice()
}

// conditions are the flags and faults of one backup.
type conditions struct {
	noMessages, noFiles bool
	skipped             string    // an account
	unreadable          [2]string // each is empty, an account, or one of the things of a stream
	fails, isOldRelease bool
	signer              int
}

// writtenFile is what the model knows about a backup, whether or not it still exists.
type writtenFile struct {
	conditions
	path       string
	isComplete bool
	// seemsComplete is also set if rc.8 has left out files or an account, which such a backup doesn't show.
	seemsComplete bool
}

// model is a cluster, its backup directory, and the test's own record of what each backup contains.
type model struct {
	t       *testing.T
	random  *rand.Rand
	dir     string
	keep    int
	now     time.Time
	user    record.User
	key     *age.X25519Identity
	signers []backup.Signer
	trust   recovery.Trust

	streams, rooms map[string]bool   // those that exist; a stream is ACCOUNT/NAME
	newestCopy     map[string]string // the path of the last backup that had each thing
	written        []writtenFile
	last           conditions
	hasPruned      bool // in the last step
	log            []string
}

var (
	modelAccounts = []string{"ci", "shop"}
	modelStreams  = []string{"ci/BUILDS", "shop/ORDERS", "shop/PRICES"}
	modelRooms    = []string{"dev", "ops"}
)

// The things that a backup can have of a stream, besides any copy of it, and of a room.
const (
	allMessages = " all messages"
	consumer    = " consumer"
	roomFiles   = " files"
)

func newModel(t *testing.T, seed uint64) *model {
	key, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	m := &model{
		t: t, random: rand.New(rand.NewPCG(seed, 0)), dir: t.TempDir(), keep: int(seed%3) + 1, key: key,
		now: time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC), user: accesstest.User(accesstest.Key(t), "ann"),
		trust:   recovery.Trust{Keys: []age.Identity{key}},
		streams: map[string]bool{"ci/BUILDS": true, "shop/ORDERS": true}, rooms: map[string]bool{"ops": true}, newestCopy: map[string]string{},
	}
	m.log = []string{fmt.Sprintf("UNIBUS_MODEL_SEED=%d, --keep %d", seed, m.keep)}
	m.user.CreatedAt = m.now
	m.user.Grants = &[]record.AccountGrant{{Account: "shop", AccountRights: bus.ReadOnlyRights().For("ann"), GrantedAt: m.now, GrantedBy: "direct"}}

	for range 2 { // the operator's key and the nodes'
		signer, err := nkeys.CreateUser(nkeys.AlgEd25519)
		if err != nil {
			t.Fatal(err)
		}
		public, _ := signer.PublicKey() // can't fail for a new key
		m.signers = append(m.signers, signer)
		m.trust.Signers = append(m.trust.Signers, public)
	}
	return m
}

func (m *model) failf(format string, args ...any) {
	m.t.Helper()
	m.t.Fatalf("%s\n=> %s", strings.Join(m.log, "\n"), fmt.Sprintf(format, args...))
}

func (m *model) oneIn(n int) bool { return m.random.IntN(n) == 0 }

func (m *model) pick(choices ...string) string { return choices[m.random.IntN(len(choices))] }

// changeCluster sometimes creates or deletes a stream or room.
func (m *model) changeCluster() {
	if !m.oneIn(5) {
		return
	}
	existing, name := m.streams, m.pick(modelStreams...)
	if m.oneIn(3) {
		existing, name = m.rooms, m.pick(modelRooms...)
	}
	existing[name] = !existing[name]
	maps.DeleteFunc(m.newestCopy, func(thing, _ string) bool { return strings.HasPrefix(thing, name) })
	m.log = append(m.log, fmt.Sprintf("%s exists: %t", name, existing[name]))
}

// backUp runs the next backup. Flags and faults tend to last for several.
func (m *model) backUp() {
	if m.oneIn(2) {
		m.run(m.last)
		return
	}

	c := conditions{noMessages: m.oneIn(6), noFiles: m.oneIn(6), fails: m.oneIn(10), isOldRelease: m.oneIn(7), signer: m.random.IntN(5) / 4}
	if m.oneIn(6) {
		c.skipped = m.pick(modelAccounts...)
	}
	for i := range m.random.IntN(3) {
		c.unreadable[i] = m.pick(modelStreams...) + m.pick("", "", allMessages, consumer)
		if m.oneIn(6) {
			c.unreadable[i] = m.pick(modelAccounts...)
		}
	}
	m.run(c)
}

// run makes a backup and prunes the directory, as `backup create --keep` does.
func (m *model) run(c conditions) {
	m.last = c
	m.now = m.now.Add(time.Hour)
	m.log = append(m.log, fmt.Sprintf("%s %+v", backup.FileName(m.now), c))
	reading, things := m.read(c)

	summary, err := reading.Save(m.t, m.dir, m.key.Recipient(), m.signers[c.signer])
	if (err != nil) != c.fails {
		m.failf("the backup returns %v", err)
	}
	if !c.fails {
		m.noteWritten(c, summary, reading, things)
	}

	// A scheduled backup also prunes when it fails. rc.8's pruning isn't under test.
	m.hasPruned = !c.isOldRelease
	if !m.hasPruned {
		return
	}
	if _, err := backup.Prune(m.dir, m.keep, summary.File, m.now); err != nil {
		m.failf("pruning fails: %v", err)
	}
}

func (m *model) noteWritten(c conditions, summary backup.Summary, reading backup.Reading, things []string) {
	for _, thing := range things {
		m.newestCopy[thing] = summary.File
	}

	hasFaults := slices.ContainsFunc(reading.Accounts, func(a *backup.AccountContents) bool { return len(a.Omitted) > 0 })
	file := writtenFile{conditions: c, path: summary.File, isComplete: !hasFaults && !c.noMessages && !c.noFiles && c.skipped == ""}
	file.seemsComplete = file.isComplete || (c.isOldRelease && !hasFaults && !c.noMessages)
	m.written = append(m.written, file)
	if !c.isOldRelease && file.isComplete != (summary.Omits() == "") {
		m.failf("status would be told that the backup omits %q", summary.Omits())
	}
}

// read returns what a backup reads from the cluster under these conditions, and the things that it therefore has.
func (m *model) read(c conditions) (r backup.Reading, things []string) {
	r = backup.Reading{
		At: m.now, Want: backup.Contents{Messages: !c.noMessages, Files: !c.noFiles}, User: m.user, Fails: c.fails, IsOldRelease: c.isOldRelease,
	}
	for _, room := range modelRooms {
		if m.rooms[room] && !c.noMessages {
			r.Parts = append(r.Parts, "room:"+room)
			things = append(things, room)
		}
		if m.rooms[room] && !c.noFiles {
			r.Parts = append(r.Parts, "files:"+room)
			things = append(things, room+roomFiles)
		}
	}

	for _, account := range modelAccounts {
		switch {
		case account == c.skipped:
			r.Skip = append(r.Skip, bus.AppAccount(account))
		case !c.noMessages:
			contents, had := m.readAccount(account, c.unreadable[:])
			r.Accounts = append(r.Accounts, contents)
			things = append(things, had...)
		}
	}
	return r, things
}

func (m *model) readAccount(account string, unreadable []string) (a *backup.AccountContents, things []string) {
	a = &backup.AccountContents{Account: bus.AppAccount(account)}
	if slices.Contains(unreadable, account) {
		a.Omitted = []backup.Omission{{Failed: true}}
		return a, nil
	}

	for _, stream := range modelStreams {
		name, isInAccount := strings.CutPrefix(stream, account+"/")
		if !isInAccount || !m.streams[stream] {
			continue
		}
		if slices.Contains(unreadable, stream) {
			a.Omitted = append(a.Omitted, backup.Omission{Stream: name, Failed: true})
			continue
		}

		a.Streams = append(a.Streams, backup.StreamContents{Stream: name})
		things = append(things, stream)
		for thing, omission := range map[string]backup.Omission{
			stream + allMessages: {Stream: name, Failed: true, Partial: true},
			stream + consumer:    {Stream: name, Failed: true, Consumer: "billing"},
		} {
			if slices.Contains(unreadable, thing) {
				a.Omitted = append(a.Omitted, omission)
			} else {
				things = append(things, thing)
			}
		}
	}
	return a, things
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// checkNewestCopies checks that pruning has left the newest copy of each thing, and the newest files.
func (m *model) checkNewestCopies() {
	for thing, path := range m.newestCopy {
		if !exists(path) {
			m.failf("the newest copy of %s was deleted with %s", thing, filepath.Base(path))
		}
	}
	for _, file := range m.written[max(0, len(m.written)-m.keep):] {
		if !exists(file.path) {
			m.failf("%s was deleted, although it is among the newest", filepath.Base(file.path))
		}
	}
}

// checkSpace checks that a complete backup replaces all files beyond --keep, and that other backups replace those of
// their own kind, so that a lasting fault doesn't fill the disk.
func (m *model) checkSpace() {
	if !m.hasPruned || m.last.fails || len(m.written) <= m.keep {
		return
	}

	newest := m.written[len(m.written)-1]
	for i, file := range m.written[:len(m.written)-m.keep] {
		isRepeated := file.conditions == newest.conditions && m.isUnchangedSince(m.written[i].path)
		if (newest.isComplete || isRepeated) && exists(file.path) {
			m.failf("%s wastes space", filepath.Base(file.path))
		}
	}

	hidden, _ := filepath.Glob(filepath.Join(m.dir, ".*")) // the pattern is valid
	for _, path := range hidden {
		data, _ := os.ReadFile(path) // if it can't be read, it shows no names
		owner := filepath.Join(m.dir, strings.TrimSuffix(filepath.Base(path)[1:], ".gaps"))
		if !exists(owner) || strings.Contains(string(data), "shop") || strings.Contains(string(data), "ORDERS") {
			m.failf("%s is left over, or shows names: %s", filepath.Base(path), data)
		}
	}
}

// isUnchangedSince reports whether no stream or room has been created or deleted since a backup was written.
func (m *model) isUnchangedSince(path string) bool {
	stamp, _, _ := strings.Cut(filepath.Base(path), ".")
	since := slices.IndexFunc(m.log, func(line string) bool { return strings.HasPrefix(line, stamp) })
	return !slices.ContainsFunc(m.log[since:], func(line string) bool { return strings.Contains(line, " exists: ") })
}

// checkChoice checks that a recovery takes the newest complete backup, and that a drill passes exactly if there is one.
func (m *model) checkChoice() {
	if len(m.written) == 0 {
		return
	}
	want := ""
	for _, file := range m.written {
		if file.isComplete || (file.seemsComplete && exists(file.path)) {
			want = file.path
		}
	}

	console := &term.Console{Err: term.NewScreen(io.Discard), Env: func(string) string { return "" }, Clock: func() time.Time { return m.now }}
	catalog := recovery.Catalog{Console: console, Trust: m.trust}
	defer catalog.Close()
	if err := catalog.AddDirectory(m.dir); err != nil {
		m.failf("listing fails: %v", err)
	}
	choice, err := catalog.ChooseForCluster(m.t.Context(), "")
	if err != nil {
		m.failf("a recovery fails: %v", err)
	}
	defer choice.Close()

	if want != "" && choice.Full.Name != want {
		m.failf("a recovery chooses %s, want %s", filepath.Base(choice.Full.Name), filepath.Base(want))
	}
	if err := choice.CheckForDrill(); (err == nil) != (want != "") {
		m.failf("the newest complete backup is %q, and the drill returns %v", want, err)
	}
}
