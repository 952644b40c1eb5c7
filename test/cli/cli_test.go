package cli

import (
	"encoding/json"
	"encoding/pem"
	"fmt"
	"maps"
	"math"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/fault"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestCLI runs the same commands over the API and with --direct.
func TestCLI(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	direct, api := startAdminModes(t, cluster.Options{Long: true})
	t.Run("the same over both", func(t *testing.T) { checkSameInBothModes(t, direct, api) })
	t.Run("audit", func(t *testing.T) { checkAuditInBothModes(t, direct, api) })
	t.Run("export", func(t *testing.T) { checkExportChangesNothing(t, api) })
}

// TestEverydayCommands checks what users and scripts do most often, and their usual mistakes.
func TestEverydayCommands(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	direct, api := startAdminModes(t, cluster.Options{Long: true})
	t.Run("as it was typed", func(t *testing.T) { checkArgumentsHonored(t, direct, api) })
	t.Run("self-service", func(t *testing.T) { checkSelfService(t, api) })
	t.Run("any request", func(t *testing.T) { checkAPICommand(t, api) })
	t.Run("causes", func(t *testing.T) { checkCommonErrors(t, api) })
	t.Run("races", func(t *testing.T) { checkConflictingChanges(t, direct, api) })
	t.Run("access as a file", func(t *testing.T) { checkApplyAndExport(t, api) })
}

// TestCommandsOnAnAgeingCluster checks the commands after a lost audit log, growing storage, expired archives and dead nodes.
func TestCommandsOnAnAgeingCluster(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	direct, api := startAdminModes(t, cluster.Options{
		Long:  true,
		Lease: cluster.ShortLease,                                                          // changes wait for the leases of dead nodes
		Env:   map[cluster.Service]map[string]string{cluster.NATS: {"GOMEMLIMIT": "1GiB"}}, // the forecast needs a memory limit
	})
	t.Run("without an audit", func(t *testing.T) { checkWithoutAuditLog(t, direct, api) })
	archiveTwoRooms(t, api) // only now, or the purge could be recorded in the log that was just deleted
	t.Run("export", func(t *testing.T) { checkExportChangesNothing(t, api) })
	t.Run("what will be full", func(t *testing.T) { checkStorageForecast(t, api) })
	t.Run("what is over", func(t *testing.T) { checkArchivedRooms(t, api) })
	t.Run("dead nodes", func(t *testing.T) { checkDeadNodes(t, api) })
}

// startAdminModes starts a cluster, and returns the two ways to administer it.
func startAdminModes(t *testing.T, o cluster.Options) (direct, api *adminMode) {
	t.Helper()
	w := team.Start(t, o)
	w.WriteAdminSeed(w.Admin)
	w.WaitHealthy(30 * time.Second)
	return &adminMode{World: w, suffix: "d", flags: []string{"--direct"}}, &adminMode{World: w, suffix: "a"}
}

// archiveTwoRooms archives two rooms with one message each. Only one of them is set to be purged automatically.
func archiveTwoRooms(t *testing.T, y *adminMode) {
	t.Helper()
	for _, words := range []string{
		"room create stays --durable", "room create goes --durable --purge-after 40s", "room pub stays hello", "room pub goes hello",
		"backup key --out " + y.backupBeforeArchive() + ".key",
		"--direct backup create --out " + y.backupBeforeArchive() + " --recipients-file " + y.backupBeforeArchive() + ".key.pub",
		"room archive stays --yes", "room archive goes --yes",
	} {
		team.MustSucceed(t, y.run(strings.Fields(words)...))
	}
}

// backupBeforeArchive returns the path of a backup in which both rooms are active.
func (m *adminMode) backupBeforeArchive() string { return filepath.Join(m.Dir, "two.backup") }

// checkArchivedRooms checks that an archived room releases unused space and keeps its messages, unless its
// owners have set a purge time.
func checkArchivedRooms(t *testing.T, y *adminMode) {
	cluster.WaitFor(t, 2*time.Minute, "an archived room to give back its space, and another to be purged", func() error {
		stays, _, _ := y.View.State().Room("stays")
		if goes, _, _ := y.View.State().Room("goes"); stays.ReservedBytes() > 64<<10 || !goes.Purged {
			return fmt.Errorf("%d bytes are reserved, purged %v", stays.ReservedBytes(), goes.Purged)
		}
		return nil
	})
	for _, s := range []struct {
		code         int
		words, wants string
	}{
		{0, "room history stays", "hello"},
		{0, "room show goes", "nothing: deleted"},
		{0, "audit list --action room.purge --json", "messages purge, as the room says: 40s after it was archived"},
		{1, "room set stays --purge-after 1s", "delete its messages and files at once"},
		{0, "room set stays --purge-after 30d", "updated room stays"},
		{1, "room set stays --max-bytes 64MiB", "is archived"},
	} {
		if r := y.run(strings.Fields(s.words)...); r.Code != s.code || !strings.Contains(r.Stdout+r.Stderr, s.wants) {
			t.Errorf("%s: %+v, want %q", s.words, r, s.wants)
		}
	}

	// A restore from the time before that makes a stream of full size.
	team.MustSucceed(t, y.run("room", "archive", "stays", "--messages", "purge", "--yes"))
	team.MustSucceed(t,
		y.CLI("--direct", "restore", y.backupBeforeArchive(), "--age-identity", y.backupBeforeArchive()+".key", "--room", "stays", "--yes"))
	js := stream.JetStream(team.ConnectRoomsAccount(t, y.Cluster))
	cluster.WaitFor(t, time.Minute, "the restored room to give back its space", func() error {
		s, err := js.Stream(t.Context(), protocol.RoomStream("stays"))
		if err != nil {
			return err
		}
		stays, _, _ := y.View.State().Room("stays")
		if reserves := s.CachedInfo().Config.MaxBytes; reserves > 64<<10 || stays.ReservedBytes() != reserves {
			return fmt.Errorf("it reserves %d bytes, and the record says %d", reserves, stays.ReservedBytes())
		}
		return nil
	})
}

// checkStorageForecast checks that an operator is warned weeks before room storage runs out, and is not
// warned about storage that lasts for years.
func checkStorageForecast(t *testing.T, y *adminMode) {
	fault.StoreGrowingUsage(t, y.World)
	output := regexp.MustCompile(`the space for durable rooms and files: \d+ % used, and full on 20\d\d-`)
	cluster.WaitFor(t, time.Minute, "the date from which there is no space for rooms", func() error {
		r := y.run("cluster", "status")
		if n := strings.Count(r.Stdout, "full on"); !output.MatchString(r.Stdout) || n != 1 {
			return fmt.Errorf("%d dates: %s%s", n, r.Stdout, r.Stderr)
		}
		return nil
	})
	for _, kind := range []string{"files", "memory n1", "memory n3", "records KV_UNIBUS_room_keys"} {
		if r := y.run("cluster", "status", "--json"); !strings.Contains(r.Stdout, `"`+kind+`"`) {
			t.Errorf("nobody learns how full %s is: %+v", kind, r)
		}
	}
	if first := y.Metric(cluster.Membership, `unibus_full_timestamp_seconds{limit="files"}`); !math.IsInf(first, 1) {
		t.Errorf("files are full at %f", first)
	}
}

// adminMode is one of the two ways to administer the cluster. Their users and rooms have the
// same names, with a different suffix.
type adminMode struct {
	*team.World
	suffix       string
	flags        []string
	replacements []string // pairs for a strings.Replacer: parts of the output that are meant to differ
}

func (m *adminMode) name(base string) string { return base + "-" + m.suffix }

// newUser creates a user whose key is replaced by a placeholder in compared output.
func (m *adminMode) newUser(t *testing.T, base string) *team.Person {
	t.Helper()
	p := team.NewPerson(t, m.name(base))
	m.replacements = append(m.replacements, p.Key().NKey(), "<key of "+base+">", p.Key().Hex(), "<hex of "+base+">")
	return p
}

func (m *adminMode) run(args ...string) cluster.Result {
	return m.CLI(append(append([]string{}, m.flags...), args...)...)
}

var (
	varyingText       = regexp.MustCompile(`revision +\d+|in \d+ ms|\d+ of \d+ services|\d{4}-\d\d-\d\d(T[0-9:.]+Z)?|ubi_[0-9a-f]{16}_[a-z2-7]{32}|\b[0-9a-f]{16}\b|given by (direct|admin)`)
	varyingJSON       = regexp.MustCompile(`"(revision|holders|elapsed_ms)": \d+|"callouts": "\d/\d"`)
	bucketSummaryLine = regexp.MustCompile(`(?m)^KV_UNIBUS_users: leader=n[123] followers_current=\d/2 msgs=\d+\n`)
	waitingLine       = regexp.MustCompile(`(?m)^(waiting for the lease of .*|loading: \d+ of \d+ records)\n`)
	repeatedSpaces    = regexp.MustCompile(` {2,}`)
	waitedSuffix      = regexp.MustCompile(`; waited for the lease of [^\n]*`)
)

// maskOutput returns the output of a command without the parts that differ between two
// runs.
func (m *adminMode) maskOutput(s string) string {
	s = strings.NewReplacer(m.replacements...).Replace(s)
	s = strings.ReplaceAll(s, "unibusctl --direct ", "unibusctl ")
	s = regexp.MustCompile(`\b([a-z0-9]+)-`+m.suffix+`\b`).ReplaceAllString(s, "$1")
	for _, r := range []*regexp.Regexp{bucketSummaryLine, waitingLine, waitedSuffix} {
		s = r.ReplaceAllString(s, "")
	}
	s = varyingJSON.ReplaceAllString(s, `"$1": ?`)
	s = varyingText.ReplaceAllString(s, "?")
	return repeatedSpaces.ReplaceAllString(s, " ")
}

// cliStep is one command, which must exit with this code and print these words, in the
// same way over the API and with --direct.
type cliStep struct {
	code  int
	words string
	line  func(y *adminMode) []string
}

// stepArgs returns the arguments of a step. It appends the mode's suffix to each name that begins with @.
func stepArgs(words string) func(*adminMode) []string {
	return func(y *adminMode) []string {
		var out []string
		for f := range strings.FieldsSeq(words) {
			for _, w := range regexp.MustCompile(`@[a-z0-9]+`).FindAllString(f, -1) {
				f = strings.Replace(f, w, y.name(w[1:]), 1)
			}
			out = append(out, f)
		}
		return out
	}
}

// checkSameInBothModes runs the same commands over the API and with --direct. They must have
// the same effects, and print exactly the same text and JSON.
func checkSameInBothModes(t *testing.T, ways ...*adminMode) {
	people := map[*adminMode]map[string]*team.Person{}
	for _, y := range ways {
		people[y] = map[string]*team.Person{}
		for _, base := range []string{"alice", "bob", "bobsnew", "eve"} {
			people[y][base] = y.newUser(t, base)
		}
	}
	keyed := func(words string) func(*adminMode) []string { // {alice} stands for alice's key
		return func(y *adminMode) []string {
			out := stepArgs(words)(y)
			for i := range out {
				for base, p := range people[y] {
					out[i] = strings.ReplaceAll(out[i], "{"+base+"}", p.Key().NKey())
					out[i] = strings.ReplaceAll(out[i], "{"+base+"hex}", p.Key().Hex())
				}
			}
			return out
		}
	}
	steps := []cliStep{
		{0, "added user", keyed("user add --handle @alice --sign-pub {alice}")},
		{1, "already registered", keyed("user add --handle @alice --sign-pub {alice} --role admin")},
		{0, "added user", keyed("user add --handle @bob --sign-pub {bob} --json")},
		{1, "is taken by", keyed("user add --handle @bob --sign-pub {eve}")},
		{1, "a handle is", keyed("user add --handle A --sign-pub {eve}")},
		{0, "", stepArgs("user show @alice")},
		{0, `"rooms": []`, stepArgs("user show @alice --json")},
		{0, "", keyed("user show {alice}")},
		{1, "no user nobody", stepArgs("user show nobody")},
		{1, "no user ", keyed("user show {eve}")},
		{1, "neither a handle nor a user key", stepArgs("user show A")},

		{0, "would change", stepArgs("user set @alice --role admin --expires never --dry-run")},
		{0, "role: member becomes admin", stepArgs("user set @alice --role admin --dry-run --json")},
		{0, "updated user", stepArgs("user set @alice --role admin")},
		{0, "already_so", stepArgs("user set @alice --role admin")},
		{0, "updated user", stepArgs("user set @alice --role member --json")},
		{0, "updated user", stepArgs("user set @alice --handle @alicia")},
		{1, "no user", stepArgs("user show @alice")},
		{0, "updated user", stepArgs("user set @alicia --handle @alice")},
		{0, "updated user", stepArgs("user set @alice --expires 30d")},
		{0, "updated user", stepArgs("user set @alice --expires never")},
		{1, "an expiry is in the future", stepArgs("user set @alice --expires 2001-01-01")},
		{1, "is taken by", stepArgs("user set @alice --handle @bob")},

		{0, "suspended", stepArgs("user suspend @alice")},
		{0, "already_suspended", stepArgs("user suspend @alice")},
		{0, "suspended", stepArgs("user list --status suspended")},
		{0, `"status": "suspended"`, stepArgs("user list --status suspended --json")},
		{1, "no: ", stepArgs("acl can-i @alice subscribe notice.x")},
		{0, "resumed", stepArgs("user resume @alice")},
		{0, "already_active", stepArgs("user resume @alice")},
		{0, "", stepArgs("user list --status suspended")},

		{0, "owned by", stepArgs("room create @ops --owner @alice --description first")},
		{1, "exists already", stepArgs("room create @ops --owner @bob")},
		{1, "no user nobody", stepArgs("room create @none --owner nobody")},
		{0, "owned by", stepArgs("room create @kept --owner @alice --durable --encrypted --json")},
		{0, "is now reader in room", stepArgs("room add @ops @bob --role reader")},
		{0, "already_reader", stepArgs("room add @ops @bob --role reader")},
		{0, "already_reader", stepArgs("room add @ops @bob")},
		{0, "is now writer in room", keyed("room add @ops {bobhex} --role writer --json")},
		{1, "is a permanent writer", stepArgs("room add @ops @bob --role reader --expires 8h")},
		{0, "then writer again", stepArgs("room add @ops @bob --role owner --expires 8h")},
		{0, "is now writer in room", stepArgs("room add @ops @bob --role writer")},
		{0, "already_owner", stepArgs("room add @ops @alice")},
		{2, "without an owner", stepArgs("room add @ops @alice --role writer")},
		{2, "without an owner", stepArgs("room remove @ops @alice")},
		{1, "no room nowhere", stepArgs("room add nowhere @bob")},
		{1, "no user nobody", stepArgs("room add @ops nobody")},
		{1, "a room role is", stepArgs("room add @ops @bob --role boss")},
		{0, "bob", stepArgs("room members @ops")},
		{0, `"members": [`, stepArgs("room members @ops --json")},
		{0, "first", stepArgs("room show @ops")},
		{0, `"description": "first"`, stepArgs("room show @ops --json")},
		{1, "no room nowhere", stepArgs("room show nowhere")},
		{1, "no room nowhere", stepArgs("room members nowhere")},
		{0, "updated room", stepArgs("room set @ops --description second")},
		{0, "already_so", stepArgs("room set @ops --description second")},
		{0, "updated room", stepArgs("room set @ops --description= --json")},
		{1, "description", stepArgs("room set @ops --description " + strings.Repeat("x", 201))},

		{0, "writer of room", stepArgs("acl explain @bob")},
		{0, `"admitted": true`, stepArgs("acl explain @bob --json")},
		{0, "yes: writer of room", keyed("acl can-i @bob publish room.@ops.{bob}.x")},
		{1, "has no right to publish this", keyed("acl can-i @bob publish room.@ops.{alice}.x")},
		{0, `"allowed": true`, stepArgs("acl can-i @bob subscribe room.@ops.> --json")},
		{1, `"allowed": false`, stepArgs("acl can-i @bob subscribe room.> --json")},
		{0, "yes: every user", keyed("acl can-i @bob subscribe _INBOX_{bob}.>")},
		{0, "ops", stepArgs("user show @bob")},
		{0, `"role": "writer"`, stepArgs("user show @bob --json")},

		{0, "would give handle", keyed("user rotate @bob --sign-pub {bobsnew} --dry-run")},
		{2, "needs --yes", keyed("user rotate @bob --sign-pub {bobsnew}")},
		{1, "already registered", keyed("user rotate @bob --sign-pub {alice} --yes")},
		{0, "revoked the old key", keyed("user rotate @bob --sign-pub {bobsnew} --yes")},
		{0, "already_rotated", keyed("user rotate {bob} --sign-pub {bobsnew} --yes --json")},
		{0, "ops", stepArgs("user show @bob")},
		{0, "rotated to", keyed("user show {bob}")},
		{0, "", stepArgs("room members @ops --all")},

		{0, "removed ", stepArgs("room remove @ops @bob")},
		{0, "already_removed", stepArgs("room remove @ops @bob")},
		{1, "no such member", stepArgs("room remove @kept @bob")},

		{0, "would archive", stepArgs("room archive @kept --dry-run")},
		{0, "archived room", stepArgs("room archive @kept --yes")},
		{0, "already_archived", stepArgs("room archive @kept --yes")},
		{0, "would prove again", stepArgs("room archive @kept --dry-run")},
		{1, "is archived", stepArgs("room add @kept @bob")},
		{1, "is archived", stepArgs("room set @kept --description x")},
		{1, "an id is never used again", stepArgs("room create @kept --owner @alice")},
		{1, "no room nowhere", stepArgs("room archive nowhere --yes")},

		{0, "no matching connections", stepArgs("conn list --user @alice")},
		{0, `"connections": []`, stepArgs("conn list --user @alice --room @ops --server n1 --json")},
		{1, "no room nowhere", stepArgs("conn list --room nowhere")},
		{1, "no user nobody", stepArgs("conn list --user nobody")},
		{0, "would close 0 connections", stepArgs("conn kick @alice --dry-run")},
		{2, "needs --yes", stepArgs("conn kick @alice")},
		{2, "--cid also needs --server", stepArgs("conn kick @alice --cid 7 --yes")},
		{2, "--cid needs the number", stepArgs("conn kick @alice --server n1 --cid 0 --yes")},
		{1, "no server n9", stepArgs("conn kick @alice --server n9 --yes")},
		{1, "no server n9", stepArgs("conn list --server n9")},
		{0, ": servers 3/3", stepArgs("conn kick @alice --yes")},
		{1, "no user nobody", stepArgs("conn kick nobody --yes")},

		{0, "alice", stepArgs("--timeout 30s user revoke @alice --generate-bash-completion")},
		{0, "ops", stepArgs("--timeout 30s audit list --room @ops --generate-bash-completion")},

		{0, "would revoke", stepArgs("user revoke @alice --dry-run")},
		{0, `"dry_run": true`, stepArgs("user revoke @alice --dry-run --json")},
		{0, "active", stepArgs("user show @alice")},
		{0, "revoked", stepArgs("user revoke @alice --yes")},
		{0, "already_revoked", stepArgs("user revoke @alice --yes")},
		{0, "would prove again", stepArgs("user revoke @alice --dry-run")},
		{1, "is revoked, which is final", stepArgs("user suspend @alice")},
		{1, "is revoked, which is final", stepArgs("user resume @alice")},
		{1, "is revoked, which is final", stepArgs("user set @alice --role admin")},
		{1, "is revoked", stepArgs("room add @ops @alice")},
		{1, "belongs to a revoked user", keyed("user add --handle @alice --sign-pub {eve}")},
		{0, "is not admitted: revoked", stepArgs("acl explain @alice")},

		{1, "no invite 0123456789abcdef", stepArgs("invite withdraw 0123456789abcdef --yes")},
		{1, "no room nowhere", stepArgs("invite create --room nowhere")},
		{1, "is taken by", stepArgs("invite create --handle @bob")},
		{2, "", stepArgs("user revoke @alice @bob --yes")},
	}
	output := map[*adminMode][]string{}
	for _, y := range ways {
		for n, s := range steps {
			args := s.line(y)
			r := y.run(args...)
			if r.Code != s.code || !strings.Contains(r.Stdout+r.Stderr, s.words) {
				t.Errorf("step %d, unibusctl %s: exit %d, want %d and %q:\n%s%s",
					n, strings.Join(append(y.flags, args...), " "), r.Code, s.code, s.words, r.Stdout, r.Stderr)
			}
			y.checkBucketSummary(t, args, r)
			output[y] = append(output[y],
				fmt.Sprintf("exit %d\nstdout:\n%sstderr:\n%s", r.Code, y.maskOutput(r.Stdout), y.maskOutput(r.Stderr)))
		}
	}
	for n, s := range steps {
		if d, a := output[ways[0]][n], output[ways[1]][n]; d != a {
			t.Errorf("step %d, %s\nsays with --direct:\n%s\nand over the API:\n%s", n, strings.Join(s.line(ways[1]), " "), d, a)
		}
	}
	t.Run("invites", func(t *testing.T) {
		for _, y := range ways {
			checkInviteLifecycle(t, y)
		}
	})
	t.Run("first admin", func(t *testing.T) {
		key := team.NewPerson(t, "late").Key().NKey()
		for i, want := range []int{1, 2} { // the cluster refuses it with --direct; the API does not offer it
			if r := ways[i].run("bootstrap", "--handle", "late", "--sign-pub", key); r.Code != want {
				t.Errorf("bootstrap: exit %d, want %d: %s%s", r.Code, want, r.Stdout, r.Stderr)
			}
		}
	})
}

// checkArgumentsHonored checks that each word of a command does what it says, or that nothing is done.
func checkArgumentsHonored(t *testing.T, direct, api *adminMode) {
	for name, y := range map[string]*adminMode{"help": api, "h": direct} {
		u := y.AddUser(name)
		if r := y.run("user", "revoke", name, "--yes"); r.Code != 0 || !strings.Contains(r.Stdout, "revoked "+name) {
			t.Errorf("user revoke %s: exit %d: %s%s", name, r.Code, r.Stdout, r.Stderr)
		}
		if r := y.run("user", "show", u.Key().NKey(), "--json"); !strings.Contains(r.Stdout, `"status": "revoked"`) {
			t.Errorf("%s after the revoke: %s%s", name, r.Stdout, r.Stderr)
		}
	}
	api.AddUser("typed")
	for _, tt := range []struct {
		stdin, line string
		code        int
		says        string
	}{
		{"", "room create typed --durable --max-messages 0100", 0, "room typed"},
		{"", "room show typed", 0, "100 messages"},
		{"", "room add typed typed reader", 2, "did you mean --role reader?"},
		{"", "room remove typed admin nobody", 1, "nothing was changed"},
		{"", "room members typed --json", 0, `"handle": "admin"`},
		{"", "room set typed --max-age 0.5s", 2, "whole seconds only"},
		{"", "room accept --auto-from user:nobody", 1, "no user nobody"},
		{"", "user set typed --expires 2090-01-05T18:00Z --dry-run", 0, "2090-01-05T18:00:00Z"},
		{"", "user set typed --expires 2020-01-01 --dry-run", 1, "an expiry is in the future"},
		{"", "user set typed --handle admin --dry-run", 1, "handle admin is taken"},
		{`{"room":"typed","text":"a"}{"room":"typed","text":"b"}` + "\n" + `{"room":"typed","text":null}` + "\n" + strings.Repeat("x", 7<<20) + "\n" + `{"room":"typed","text":"whole"}`, "room pipe --json typed", 0, `"seq":1}`},
		{"", "room history typed", 0, "text: whole\n"},
		{"", "room pipe --json typed@20261224", 0, "20261224 is a date"},
	} {
		r := api.CLIEnvironment(nil, strings.NewReader(tt.stdin), strings.Fields(tt.line)...)
		if r.Code != tt.code || !strings.Contains(r.Stdout+r.Stderr, tt.says) {
			t.Errorf("%s: exit %d, want %d and %q: %.2000s%.2000s", tt.line, r.Code, tt.code, tt.says, r.Stdout, r.Stderr)
		}
		if tt.line == "room members typed --json" && strings.Contains(r.Stdout, `"handle": "typed"`) {
			t.Errorf("typed is a member, although the command was refused: %s", r.Stdout)
		}
	}
}

// checkCommonErrors checks the errors that new users see most often. Within seconds, one line
// must name the cause with the address or name concerned, and the next line must say
// how to repair it.
func checkCommonErrors(t *testing.T, y *adminMode) {
	owner, gone := y.AddUser("c-owner"), y.AddUser("c-gone")
	y.AddRoom("c-room", owner, bus.RoomOptions{})
	y.AddRoom("c-kept", owner, bus.RoomOptions{Durable: true})
	if _, err := y.Store.RevokeUser(t.Context(), gone.Key()); err != nil {
		t.Fatal(err)
	}
	clusterCA, err := os.ReadFile(y.CA())
	if err != nil {
		t.Fatal(err)
	}
	target, err := url.Parse(y.APIURL(1))
	if err != nil {
		t.Fatal(err)
	}
	// One proxy changes the Host header, as nginx does by default. The other one
	// passes it on.
	proxy := func(rewrites bool, most int64) (address, ca string) {
		p := &httputil.ReverseProxy{Transport: &http.Transport{TLSClientConfig: y.TLSConfig}, Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(target)
			if !rewrites {
				r.Out.Host = r.In.Host
			}
		}}
		front := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.ContentLength > most {
				w.WriteHeader(http.StatusRequestEntityTooLarge)
				return
			}
			p.ServeHTTP(w, r)
		}))
		t.Cleanup(front.Close)
		ca = filepath.Join(t.TempDir(), "ca.crt")
		own := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: front.Certificate().Raw})
		if err := os.WriteFile(ca, append(own, clusterCA...), 0o600); err != nil {
			t.Fatal(err)
		}
		return front.URL, ca
	}
	renaming, renamingCA := proxy(true, 1<<30)
	foreign, foreignCA := proxy(false, 1<<30)
	id := owner.SeedFile(t)
	for name, c := range map[string]struct {
		env   map[string]string
		args  string
		code  int
		says  string
		hints string
	}{
		"an address that another program has left": {
			map[string]string{"UNIBUS_NATS_URL": "", "NATS_URL": "tls://127.0.0.1:1"}, "room pub c-room hi", 3, "tls://127.0.0.1:1: connect: connection refused", "Try: unset NATS_URL",
		},
		"no address":           {map[string]string{"UNIBUS_NATS_URL": "tls://127.0.0.1:1"}, "room sub c-room", 3, "connection refused", "env UNIBUS_NATS_URL"},
		"another CA":           {map[string]string{"UNIBUS_CA": otherCA(t)}, "whoami", 1, "shows a certificate that the CA in use has not signed", "unibusctl env shows the CA"},
		"a revoked key":        {map[string]string{"UNIBUS_IDENTITY": gone.SeedFile(t)}, "room pub c-room hi", 1, "a signed request of an active user is needed", "is this the key of an active user?"},
		"a renaming proxy":     {map[string]string{"UNIBUS_API_URL": renaming, "UNIBUS_CA": renamingCA}, "whoami", 1, "something before the API has changed the name 127.0.0.1:", "proxy_set_header Host"},
		"a foreign name":       {map[string]string{"UNIBUS_API_URL": foreign, "UNIBUS_CA": foreignCA}, "whoami", 1, "this API does not answer to the name 127.0.0.1:", "UNIBUS_AUTHORITIES"},
		"a newcomer behind it": {nil, "join " + renaming + " ubi_0123456789abcdef_abcdefghijklmnopqrstuvwxyz234567 --ca " + renamingCA, 1, "something before the API has changed the name", "proxy_set_header Host"},
		"an admin outside":     {map[string]string{"UNIBUS_IDENTITY": y.Admin.SeedFile(t)}, "room history c-kept", 1, "you are not a member of room c-kept", "unibusctl room members c-kept"},
	} {
		env := map[string]string{"UNIBUS_IDENTITY": id}
		maps.Copy(env, c.env)
		began := time.Now()
		r := y.CLIEnvironment(env, nil, strings.Fields(c.args)...)
		if took := time.Since(began); r.Code != c.code || !strings.Contains(r.Stderr, c.says) ||
			!strings.Contains(r.Stderr, c.hints) || strings.Count(r.Stderr, "\n") > 2 || took > 10*time.Second { // a read gives up after 12 s
			t.Errorf("%s, after %s: exit %d, want %d, %q and %q: %s%s", name, took, r.Code, c.code, c.says, c.hints, r.Stdout, r.Stderr)
		}
	}
	// A client whose clock is wrong by five minutes can still do everything, even if
	// it sends its first requests at the same time.
	api, err := sdk.New(sdk.Config{URLs: strings.Split(y.URLs(y.APIURL), ","), TLS: y.TLSConfig, Identity: owner, Now: func() time.Time { return time.Now().Add(5 * time.Minute) }})
	if err != nil {
		t.Fatal(err)
	}
	defer api.Close()
	conn := y.Connect(t, owner, func(cfg *sdk.DialConfig) { cfg.API = api })
	room, err := conn.Room(t.Context(), "c-kept")
	if err == nil {
		_, err = room.Publish(t.Context(), "x", nil)
	}
	if err == nil {
		_, err = room.History(t.Context(), sdk.MessageQuery{Newest: true})
	}
	if err != nil {
		t.Errorf("with a wrong clock: %v", err)
	}
}

// otherCA returns the certificate of a CA that has signed nothing in this cluster.
func otherCA(t *testing.T) string {
	t.Helper()
	other := httptest.NewTLSServer(http.NotFoundHandler())
	t.Cleanup(other.Close)
	file := filepath.Join(t.TempDir(), "other.crt")
	if err := os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: other.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// checkConflictingChanges makes conflicting changes over the API and with --direct at the same moment.
// Only one of them may succeed.
func checkConflictingChanges(t *testing.T, direct, api *adminMode) {
	both := func(d, a []string) [2]cluster.Result {
		var out [2]cluster.Result
		var wg sync.WaitGroup
		wg.Go(func() { out[0] = direct.run(d...) })
		wg.Go(func() { out[1] = api.run(a...) })
		wg.Wait()
		return out
	}
	for n := range scaledRounds(4) {
		p, q := team.NewPerson(t, "x"), team.NewPerson(t, "x")
		results := both(
			[]string{"user", "add", "--handle", fmt.Sprintf("key-d%d", n), "--sign-pub", p.Key().NKey()},
			[]string{"user", "add", "--handle", fmt.Sprintf("key-a%d", n), "--sign-pub", p.Key().Hex()},
		)
		wantOneWinner(t, "already registered", results[:])
		add := func(k *team.Person) []string {
			return []string{"user", "add", "--handle", fmt.Sprintf("handle%d", n), "--sign-pub", k.Key().NKey()}
		}
		results = both(add(q), add(team.NewPerson(t, "x")))
		wantOneWinner(t, fmt.Sprintf("handle handle%d", n), results[:])
		create := func(owner string) []string {
			return []string{"room", "create", fmt.Sprintf("race%d", n), "--owner", owner}
		}
		results = both(create(fmt.Sprintf("handle%d", n)), create("admin"))
		wantOneWinner(t, fmt.Sprintf("room race%d exists already", n), results[:])
	}
	// The only two admins are revoked at the same moment: the first with --direct, and
	// the second by the first, over the API. One of the two commands must fail.
	other := team.NewPerson(t, "second")
	if r := api.run("user", "add", "--handle", "second", "--sign-pub", other.Key().NKey(), "--role", "admin"); r.Code != 0 {
		t.Fatalf("exit %d: %s", r.Code, r.Stderr)
	}
	results := both([]string{"user", "revoke", "admin", "--yes"}, []string{"user", "revoke", "second", "--yes"})
	if (results[0].Code == 0) == (results[1].Code == 0) {
		t.Errorf("not one winner: %+v", results)
	}
	if results[0].Code == 0 {
		direct.Admin = other
		direct.WriteAdminSeed(other)
	}
	if r := api.run("user", "list", "--role", "admin", "--status", "active", "--names"); r.Code != 0 || r.Stdout != direct.Admin.Name+"\n" {
		t.Errorf("active admins: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
}

// checkBucketSummary checks that a write with --direct prints the line about the users
// bucket, and that a write over the API does not, because the API does not know it.
func (m *adminMode) checkBucketSummary(t *testing.T, args []string, r cluster.Result) {
	t.Helper()
	proven := strings.Contains(r.Stdout, "acknowledged by") || strings.Contains(r.Stdout, `"verified"`)
	if want := proven && m.flags != nil; bucketSummaryLine.MatchString(r.Stdout+r.Stderr) != want {
		t.Errorf("unibusctl %s: line about the users bucket: %t, want %t\n%s%s", strings.Join(args, " "), !want, want, r.Stdout, r.Stderr)
	}
}

// checkInviteLifecycle creates, lists and withdraws an invite.
func checkInviteLifecycle(t *testing.T, y *adminMode) {
	t.Helper()
	r := y.run("invite", "create", "--handle", y.name("carl"), "--room", y.name("ops")+":writer", "--expires", "2h", "--json")
	var made struct {
		Invite bus.InviteCreated
		Join   string
	}
	if err := json.Unmarshal([]byte(r.Stdout), &made); err != nil || r.Code != 0 {
		t.Fatalf("exit %d: %s%s (%v)", r.Code, r.Stdout, r.Stderr, err)
	}
	i := made.Invite
	if i.Handle != bus.Handle(y.name("carl")) || i.Role != bus.Member || i.Status != bus.InviteOpen || len(i.Rooms) != 1 ||
		!strings.HasPrefix(i.Token, "ubi_"+i.ID+"_") || !strings.Contains(made.Join, i.Token) || time.Until(i.ExpiresAt) > 2*time.Hour {
		t.Errorf("made: %+v %s", i, made.Join)
	}
	for _, s := range []struct {
		code  int
		words string
		args  []string
	}{
		{0, i.ID, []string{"invite", "list"}},
		{0, `"status": "open"`, []string{"invite", "list", "--json"}},
		{2, "needs --yes", []string{"invite", "withdraw", i.ID}},
		{0, "withdrew invite " + i.ID, []string{"invite", "withdraw", i.ID, "--yes"}},
		{0, "already_withdrawn invite " + i.ID, []string{"invite", "withdraw", i.ID, "--yes"}},
		{0, `"status": "withdrawn"`, []string{"invite", "withdraw", i.ID, "--yes", "--json"}},
	} {
		r := y.run(s.args...)
		if r.Code != s.code || !strings.Contains(r.Stdout+r.Stderr, s.words) {
			t.Errorf("unibusctl %s: exit %d, want %d and %q: %s%s", strings.Join(s.args, " "), r.Code, s.code, s.words, r.Stdout, r.Stderr)
		}
		if strings.Contains(r.Stdout+r.Stderr, i.Token[len("ubi_"+i.ID+"_"):]) {
			t.Errorf("unibusctl %s shows the secret of the invite again", strings.Join(s.args, " "))
		}
	}
}

// checkAuditInBothModes checks that the audit log has the same attempts and outcomes for
// changes over the API and with --direct, and that `audit verify` returns its result
// as exit code.
func checkAuditInBothModes(t *testing.T, ways ...*adminMode) {
	for _, y := range ways {
		actor := "direct"
		if y.flags == nil {
			actor = y.Admin.Key().NKey()
		}
		want := []string{
			"attempt user.suspend  " + actor, "outcome user.suspend refused " + actor, // alice is revoked, so the suspend is refused
		}
		for _, reader := range ways {
			var list struct{ Records []bus.AuditRecord }
			cluster.WaitFor(t, 10*time.Second, "the outcome to be on record", func() error {
				r := reader.run("audit", "list", "--user", y.name("alice"), "--action", "user.suspend", "--since", "1h", "--json")
				if err := json.Unmarshal([]byte(r.Stdout), &list); err != nil || r.Code != 0 {
					return fmt.Errorf("exit %d: %s%s: %w", r.Code, r.Stdout, r.Stderr, err)
				}
				if len(list.Records) < 6 { // three changes (ok, already, refused), each with an attempt and an outcome
					return fmt.Errorf("%d records: %+v", len(list.Records), list.Records)
				}
				return nil
			})
			var got []string
			requests := map[string]bool{}
			for _, r := range list.Records[4:] {
				got = append(got, fmt.Sprintf("%s %s %s %s", r.Kind, r.Action, r.Result, r.Actor))
				requests[r.Request] = true
			}
			if strings.Join(got, "\n") != strings.Join(want, "\n") || len(requests) != 1 {
				t.Errorf("%q in %v, want %q in one request", got, requests, want)
			}
		}
	}
	t.Run("filters", func(t *testing.T) {
		for _, y := range ways {
			for _, f := range []struct{ args, words, not string }{
				{"--room " + y.name("ops") + " --json", "room.member.set", "user.suspend"},
				{"--action user.* --json", "user.add", "room.create"},
				{"--kind connect --json", "allow", "attempt"},
				{"--actor direct --kind attempt --json", "direct", y.Admin.Key().NKey()},
				{"--actor " + y.Admin.Name, " admin ", y.Admin.Key().NKey()},
				{"--limit 1", "", ""},
			} {
				r := y.run(append([]string{"audit", "list"}, strings.Fields(f.args)...)...)
				if r.Code != 0 || !strings.Contains(r.Stdout, f.words) || (f.not != "" && strings.Contains(r.Stdout, f.not)) {
					t.Errorf("audit list %s: exit %d, want %q and no %q: %.2000s%s", f.args, r.Code, f.words, f.not, r.Stdout, r.Stderr)
				}
				if f.args == "--limit 1" && strings.Count(r.Stdout, "\n") != 2 {
					t.Errorf("--limit 1: %s", r.Stdout)
				}
			}
			if r := y.run("audit", "list", "--user", "nobody"); r.Code != 1 || !strings.Contains(r.Stderr, "no user nobody") {
				t.Errorf("audit of nobody: exit %d: %s", r.Code, r.Stderr)
			}
		}
	})
	t.Run("tail", func(t *testing.T) {
		for _, y := range ways {
			y.checkAuditTail(t)
		}
	})
	t.Run("verify", func(t *testing.T) {
		stranger := team.NewPerson(t, "x").Key().NKey()
		for _, y := range ways {
			if r := y.run("audit", "verify"); r.Code != 0 || !strings.Contains(r.Stdout, "whole") {
				t.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
			}
			if r := y.run("audit", "verify", "--signer", stranger); r.Code != 1 || !strings.Contains(r.Stderr, "trusted") {
				t.Errorf("with a stranger's key only: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
			}
		}
		js, err := jetstream.New(ways[0].Ops())
		if err != nil {
			t.Fatal(err)
		}
		ack, err := js.Publish(t.Context(), "unibus.audit.unibusctl-direct", []byte(`{"v":1}`))
		if err != nil {
			t.Fatal(err)
		}
		for _, y := range ways {
			want := fmt.Sprintf("sequence %d", ack.Sequence)
			if r := y.run("audit", "verify"); r.Code != 1 || !strings.Contains(r.Stderr, want) {
				t.Errorf("exit %d, want 1 and %q: %s%s", r.Code, want, r.Stdout, r.Stderr)
			}
		}
	})
}

// checkAuditTail runs `audit tail` until it is interrupted.
func (m *adminMode) checkAuditTail(t *testing.T) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), filepath.Join(m.Bin, "unibusctl"),
		append(append([]string{}, m.flags...), "audit", "tail", "--action", "room.*")...)
	cmd.Env = cluster.WithRaceOptions([]string{"PATH=" + os.Getenv("PATH"), "HOME=" + m.Dir})
	for k, v := range m.CLIEnv(filepath.Join(m.Dir, "admin.nk")) {
		cmd.Env = append(cmd.Env, k+"="+v)
	}
	var output cluster.Buffer
	cmd.Stdout, cmd.Stderr = &output, &output
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	round := 0
	cluster.WaitFor(t, 20*time.Second, "the tail to show a change", func() error {
		round++
		if r := m.run("room", "set", m.name("ops"), "--description", fmt.Sprintf("round %d", round)); r.Code != 0 {
			return fmt.Errorf("exit %d: %s", r.Code, r.Stderr)
		}
		if !strings.Contains(output.String(), "outcome room.set ok") {
			return fmt.Errorf("it said %q", output.String())
		}
		return nil
	})
	if err := cmd.Process.Signal(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait()
	if code := cmd.ProcessState.ExitCode(); code != 130 {
		t.Errorf("exit %d after SIGINT: %s", code, output.String())
	}
}

// checkWithoutAuditLog deletes the stream of the audit log. Changes that take access away must
// still work, with a warning if --direct is used. All others must be refused and
// change nothing.
func checkWithoutAuditLog(t *testing.T, direct, api *adminMode) {
	js, err := jetstream.New(direct.Ops())
	if err != nil {
		t.Fatal(err)
	}
	people := map[*adminMode]*team.Person{direct: direct.AddUser("narrow-d"), api: api.AddUser("narrow-a")}
	if err := js.DeleteStream(t.Context(), stream.Audit); err != nil {
		t.Fatal(err)
	}
	for _, y := range []*adminMode{direct, api} {
		name, wide := y.name("narrow"), y.name("wide")
		r := y.run("user", "add", "--handle", wide, "--sign-pub", team.NewPerson(t, "x").Key().NKey())
		if r.Code != 3 || !strings.Contains(r.Stderr, "audit") || r.Stdout != "" {
			t.Errorf("an add without an audit: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
		}
		if r := y.run("user", "show", wide); r.Code != 1 || !strings.Contains(r.Stderr, "no user") {
			t.Errorf("and there it is: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
		}
		for _, verb := range [][]string{{"user", "suspend", name}, {"user", "revoke", name, "--yes"}} {
			r := y.run(verb...)
			if r.Code != 0 || !strings.Contains(r.Stdout, "acknowledged by") ||
				strings.Contains(r.Stderr, "WARNING: the audit cannot be written") != (y == direct) {
				t.Errorf("%v without an audit: exit %d: %s%s", verb, r.Code, r.Stdout, r.Stderr)
			}
		}
		for i, v := range y.TryLoginOnAllNodes(people[y]) {
			if v == team.LoginAccepted {
				t.Errorf("n%d admits %s", i+1, name)
			}
		}
	}
	for _, s := range stream.Definitions() {
		if s.Name == stream.Audit {
			if _, err := js.CreateStream(t.Context(), s); err != nil {
				t.Fatal(err)
			}
		}
	}
	cluster.WaitFor(t, 20*time.Second, "the audit to be written again", func() error {
		if r := api.run("user", "add", "--handle", "again", "--sign-pub", team.NewPerson(t, "x").Key().NKey()); r.Code != 0 {
			return fmt.Errorf("exit %d: %s", r.Code, r.Stderr)
		}
		return nil
	})
}

// checkSelfService runs commands as a user who is no admin, and checks which are allowed
// and how the others are refused.
func checkSelfService(t *testing.T, y *adminMode) {
	dora, eric := y.AddUser("dora"), y.AddUser("eric")
	y.AddRoom("closed", eric, bus.RoomOptions{})
	as := map[string]string{"UNIBUS_IDENTITY": dora.SeedFile(t), "XDG_CONFIG_HOME": t.TempDir()}
	next := team.NewPerson(t, "dora")
	for _, s := range []struct {
		code  int
		words string
		line  string
	}{
		{0, "dora", "whoami"},
		{0, dora.Key().Hex(), "whoami --json"},
		{0, "owned by dora", "room create mine --description own"},
		{0, "invited eric to room mine as reader", "room add mine eric --role reader"},
		{0, "mine", "room list"},
		{0, "mine\t", "--timeout 30s room show m --generate-bash-completion"},
		{0, "eric", "room members mine"},
		{0, "reader", "acl explain dora --json"},
		{1, "only an admin may do this", "user list"},
		{1, "only an admin may do this", "user revoke eric --yes"},
		{1, "only an admin may do this", "audit list"},
		{1, "only an admin may do this", "invite create"},
		{1, "no room closed", "room show closed"},
		{1, "no room closed", "room add closed dora"},
		{1, "no room closed", "room archive closed --yes"},
		{0, "eric", "user show eric"},
		{0, "unibus-dora", "user context dora"},
		{1, "not that of eric", "user context eric"},
		{0, "invited eric to room mine as owner", "room add mine eric --role owner"},
		{0, "consent_given dora", "room accept --auto-from eric"},
		{1, "no room closed", "room accept closed"},
		{0, "removed dora from room mine", "room leave mine --yes"},
		{1, "no room mine", "room show mine"},
		{0, "gave dora the new key", "user rotate dora --yes --sign-pub " + next.Key().NKey()},
		{1, "", "whoami"},
	} {
		r := y.CLIEnvironment(as, nil, strings.Fields(s.line)...)
		if s.line == "acl explain dora --json" {
			s.words = `"role": "owner"`
		}
		if r.Code != s.code || !strings.Contains(r.Stdout+r.Stderr, s.words) {
			t.Errorf("as dora, unibusctl %s: exit %d, want %d and %q: %s%s", s.line, r.Code, s.code, s.words, r.Stdout, r.Stderr)
		}
		if s.line == "room list" && strings.Contains(r.Stdout, "closed") {
			t.Errorf("dora sees a room in which she is not: %s", r.Stdout)
		}
	}
}

// checkAPICommand uses `unibusctl api` as a script would.
func checkAPICommand(t *testing.T, y *adminMode) {
	body := filepath.Join(t.TempDir(), "room.json")
	if err := os.WriteFile(body, []byte(`{"room":"scripted"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, s := range []struct {
		code  int
		words string
		args  []string
	}{
		{0, `"handle":"admin"`, []string{"GET", "/v1/me"}},
		{0, "room scripted, owned by admin", []string{"post", "/v1/rooms", "--data", "@" + body}},
		{1, "urn:unibus:error:conflict", []string{"POST", "/v1/rooms", "--data", "@" + body}},
		{0, `"description":"from stdin"`, []string{"GET", "/v1/rooms/scripted"}},
		{1, "urn:unibus:error:invalid", []string{"PATCH", "/v1/rooms/scripted", "--data", `{"room":"x"}`}},
		{1, "urn:unibus:error:not_found", []string{"GET", "/v1/nothing"}},
		{0, "already_archived", []string{"DELETE", "/v1/rooms/scripted"}},
	} {
		switch s.words {
		case `"description":"from stdin"`:
			if r := y.CLIEnvironment(nil, strings.NewReader(`{"description":"from stdin"}`),
				"api", "PATCH", "/v1/rooms/scripted", "--data", "-"); r.Code != 0 {
				t.Errorf("from stdin: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
			}
		case "already_archived":
			if r := y.run("api", "DELETE", "/v1/rooms/scripted"); r.Code != 0 {
				t.Errorf("archive: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
			}
		}
		if r := y.run(append([]string{"api"}, s.args...)...); r.Code != s.code || !strings.Contains(r.Stdout, s.words) {
			t.Errorf("api %s: exit %d, want %d and %q: %s%s", strings.Join(s.args, " "), r.Code, s.code, s.words, r.Stdout, r.Stderr)
		}
	}
}

// checkDeadNodes stops one API, which the command must skip, and then two servers, after
// which the result must be "unknown" (exit code 3).
func checkDeadNodes(t *testing.T, y *adminMode) {
	y.Kill(1, cluster.Membership)
	p := team.NewPerson(t, "late")
	if r := y.run("user", "add", "--handle", "late", "--sign-pub", p.Key().NKey()); r.Code != 0 ||
		!strings.Contains(r.Stdout, "added user") {
		t.Errorf("with the first node's API dead: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	y.Pause(2, cluster.Membership)
	started := time.Now()
	if r := y.run("user", "revoke", "late", "--yes"); r.Code != 0 {
		t.Errorf("with the first dead and the second hanging: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	t.Logf("a revoke past a dead and a hanging node: %s", time.Since(started).Round(time.Millisecond))
	y.Resume(2, cluster.Membership)
	y.Kill(1, cluster.NATS)
	y.Kill(2, cluster.NATS)
	cluster.WaitFor(t, 30*time.Second, "n3 to know nothing any more", func() error {
		if r := y.run("user", "list"); r.Code != 3 {
			return fmt.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
		}
		return nil
	})
	started = time.Now()
	r := y.run("user", "suspend", "late")
	if took := time.Since(started); r.Code != 3 || r.Stdout != "" || took > cluster.Patience {
		t.Errorf("without a quorum: exit %d after %s: %s%s", r.Code, took.Round(time.Millisecond), r.Stdout, r.Stderr)
	}
}
