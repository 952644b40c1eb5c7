package cli

import (
	"bytes"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestDirect runs unibusctl --direct on one cluster, starting before its first admin
// exists. The subtests depend on each other and share their users.
func TestDirect(t *testing.T) {
	tier.Long(t, tier.Timed)
	t.Parallel()
	d := &directSuite{team.Open(t,
		cluster.Start(t, cluster.Options{Long: true, Authcallout: true, Membership: true, Lease: cluster.ShortLease}))}
	for _, s := range []struct {
		name string
		test func(*testing.T)
	}{
		{"three bootstraps at once", d.checkBootstrap},
		{"line about the users bucket", d.checkBucketSummary},
		{"add again", d.checkRepeatedAdd},
		{"two adds of one key", d.checkDuplicateKey},
		{"two adds of one handle", d.checkDuplicateHandle},
		{"names that are refused", d.checkBadNames},
		{"keys that are refused", d.checkBadKeys},
		{"revoke", d.checkRevoke},
		{"last admin", d.checkLastAdmin},
		{"admins revoking each other", d.checkMutualRevoke},
		{"rooms", d.checkRooms},
		{"rooms that store", d.checkDurableRooms},
		{"room limit", d.checkRoomLimit},
		{"bad records", d.checkBadRecords},
		{"a silent holder", d.checkPausedService},
		{"a late quorum", d.checkLateQuorum},
		{"interrupted", d.checkInterruptedRevoke},
		{"full streams", d.checkFullStreams},
	} {
		if !t.Run(s.name, s.test) {
			t.FailNow()
		}
	}
}

// directSuite is a world in which the test acts through the command line.
type directSuite struct{ *team.World }

// run runs unibusctl --direct. It is safe for concurrent use.
func (d *directSuite) run(args ...string) cluster.Result {
	return d.CLI(append([]string{"--direct"}, args...)...)
}

// want runs a command, which must exit with this code and print these words.
func (d *directSuite) want(t *testing.T, code int, words string, args ...string) cluster.Result {
	t.Helper()
	r := d.run(args...)
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
		t.Errorf("unibusctl --direct %s: exit %d, want %d and %q:\n%s%s", strings.Join(args, " "), r.Code, code, words, r.Stdout, r.Stderr)
	}
	return r
}

// addUser registers a new user.
func (d *directSuite) addUser(t *testing.T, name string) *team.Person {
	t.Helper()
	p := team.NewPerson(t, name)
	d.want(t, 0, "added user", "user", "add", "--handle", name, "--sign-pub", p.Key().NKey())
	return p
}

// runConcurrently runs commands concurrently and returns their results in order.
func (d *directSuite) runConcurrently(lines ...[]string) []cluster.Result {
	out := make([]cluster.Result, len(lines))
	var wg sync.WaitGroup
	for i, args := range lines {
		wg.Go(func() { out[i] = team.RetryCommand(func() cluster.Result { return d.run(args...) }) })
	}
	wg.Wait()
	return out
}

// wantOneWinner checks that exactly one command succeeded, and that all others failed with
// exit code 1 and these words.
func wantOneWinner(t *testing.T, words string, results []cluster.Result) (winner int) {
	t.Helper()
	winner = -1
	for i, r := range results {
		switch {
		case r.Code == 0 && winner < 0:
			winner = i
		case r.Code != 1 || !strings.Contains(r.Stderr, words):
			t.Errorf("loser %d: exit %d, want 1 and %q:\n%s%s", i, r.Code, words, r.Stdout, r.Stderr)
		}
	}
	if winner < 0 {
		t.Fatalf("nobody won: %+v", results)
	}
	return winner
}

// jsonUser is a user in the output of user list --json.
type jsonUser struct {
	SignPub   string  `json:"sign_pub"`
	NKey      string  `json:"nkey"`
	Handle    string  `json:"handle"`
	Role      string  `json:"role"`
	Status    string  `json:"status"`
	RevokedAt *string `json:"revoked_at"`
	Revision  uint64  `json:"revision"`
}

func (d *directSuite) listUsers(t *testing.T) []jsonUser {
	t.Helper()
	var out struct{ Users []jsonUser }
	d.decode(t, &out, "user", "list")
	return out.Users
}

// decode runs a command with --json and decodes its output.
func (d *directSuite) decode(t *testing.T, into any, args ...string) {
	t.Helper()
	r := d.run(append(args, "--json")...)
	if err := json.Unmarshal([]byte(r.Stdout), into); err != nil || r.Code != 0 {
		t.Fatalf("unibusctl --direct %s --json: exit %d: %s%s (%v)", strings.Join(args, " "), r.Code, r.Stdout, r.Stderr, err)
	}
}

// user returns a user from the list, or the zero value.
func (d *directSuite) user(t *testing.T, p *team.Person) jsonUser {
	t.Helper()
	for _, u := range d.listUsers(t) {
		if u.SignPub == p.Key().Hex() {
			return u
		}
	}
	return jsonUser{}
}

func (d *directSuite) checkBootstrap(t *testing.T) {
	people := []*team.Person{team.NewPerson(t, "root"), team.NewPerson(t, "root"), team.NewPerson(t, "root")}
	var lines [][]string
	for _, p := range people {
		lines = append(lines, []string{"bootstrap", "--handle", p.Name, "--sign-pub", p.Key().NKey()})
	}
	d.Admin = people[wantOneWinner(t, "already bootstrapped", d.runConcurrently(lines...))]
	if users := d.listUsers(t); len(users) != 1 || users[0].SignPub != d.Admin.Key().Hex() || users[0].Role != "admin" ||
		users[0].Status != "active" {
		t.Errorf("after three bootstraps: %+v", users)
	}
	late := team.NewPerson(t, "late")
	d.want(t, 1, "already bootstrapped", "bootstrap", "--handle", "late", "--sign-pub", late.Key().NKey())
	d.want(t, 1, "already bootstrapped", "bootstrap", "--handle", d.Admin.Name, "--sign-pub", d.Admin.Key().NKey())
	// A bootstrap that creates a key and then fails keeps it for the next attempt.
	out := filepath.Join(t.TempDir(), "late.nk")
	d.want(t, 1, "already bootstrapped", "bootstrap", "--handle", "late", "--out", out)
	seed, err := os.ReadFile(out)
	d.want(t, 1, "already bootstrapped", "bootstrap", "--handle", "late", "--out", out)
	if again, _ := os.ReadFile(out); err != nil || !bytes.HasPrefix(seed, []byte("SU")) || !bytes.Equal(seed, again) {
		t.Errorf("a second attempt with a new key (%v): another seed", err)
	}
	d.WaitForLogin(d.Admin, 1, 2, 3)
	for _, p := range people {
		if v, err := d.TryLogin(1, p); (v == team.LoginAccepted) != (p == d.Admin) {
			t.Errorf("a bootstrap that won, %t: %s (%v)", p == d.Admin, v, err)
		}
	}
}

// checkBucketSummary checks the line about the users bucket, which scripts look for after
// every write. It must count only users, not the barriers in the same stream.
func (d *directSuite) checkBucketSummary(t *testing.T) {
	p := team.NewPerson(t, "line")
	line := regexp.MustCompile(`(?m)^KV_UNIBUS_users: leader=n[123] followers_current=2/2 msgs=2$`)
	for _, args := range [][]string{
		{"user", "add", "--handle", "line", "--sign-pub", p.Key().Hex(), "--role", "member"},
		{"room", "create", "line", "--owner", "line"},
		{"room", "add", "line", d.Admin.Name, "--role", "reader"},
		{"room", "remove", "line", d.Admin.Name},
		{"user", "revoke", "line", "--yes"},
	} {
		if r := d.run(args...); r.Code != 0 || !line.MatchString(r.Stdout) {
			t.Errorf("%v: exit %d, no line %q in:\n%s%s", args, r.Code, line, r.Stdout, r.Stderr)
		}
	}
	r := d.run("user", "revoke", "line", "--yes", "--json")
	var change struct {
		Already, Verified bool
		Callouts          string
	}
	if err := json.Unmarshal([]byte(r.Stdout), &change); err != nil || !line.MatchString(r.Stderr) ||
		!change.Already || !change.Verified || change.Callouts != "3/3" {
		t.Errorf("with --json: %s%s (%v)", r.Stdout, r.Stderr, err)
	}
	if r := d.run("user", "list"); strings.Contains(r.Stdout+r.Stderr, "KV_UNIBUS_users:") {
		t.Error("a read prints the line about the bucket")
	}
}

func (d *directSuite) checkRepeatedAdd(t *testing.T) {
	p := d.addUser(t, "again")
	before := d.user(t, p)
	if before.Handle != "again" || before.Role != "member" || before.Status != "active" || before.NKey != p.Key().NKey() {
		t.Fatalf("added: %+v", before)
	}
	for _, args := range [][]string{
		{"--handle", "again", "--sign-pub", p.Key().Hex(), "--role", "admin"},
		{"--handle", "other", "--sign-pub", p.Key().NKey(), "--role", "admin"},
	} {
		r := d.want(t, 1, "already registered", append([]string{"user", "add"}, args...)...)
		if r.Stdout != "" {
			t.Errorf("a refused add prints data: %s", r.Stdout)
		}
	}
	if after := d.user(t, p); after != before {
		t.Errorf("adding again changed %+v to %+v", before, after)
	}
	d.want(t, 1, "is taken by "+p.Key().NKey(), "user", "add", "--handle", "again", "--sign-pub", team.NewPerson(t, "x").Key().NKey())
	d.addUser(t, "other") // the refused add did not reserve the handle
}

// scaledRounds returns half of the full number, except in long runs.
func scaledRounds(full int) int {
	if cluster.Full {
		return full
	}
	return full / 2
}

func (d *directSuite) checkDuplicateKey(t *testing.T) {
	for n := range scaledRounds(4) {
		p := team.NewPerson(t, "twice")
		results := d.runConcurrently(
			[]string{"user", "add", "--handle", fmt.Sprintf("twice-a%d", n), "--sign-pub", p.Key().NKey()},
			[]string{"user", "add", "--handle", fmt.Sprintf("twice-b%d", n), "--sign-pub", p.Key().Hex(), "--role", "admin"},
		)
		won := wantOneWinner(t, "already registered", results)
		if u := d.user(t, p); u.Handle != fmt.Sprintf("twice-%c%d", 'a'+won, n) || (u.Role == "admin") != (won == 1) {
			t.Errorf("winner %d, but the record is %+v", won, u)
		}
		d.addUser(t, fmt.Sprintf("twice-%c%d", 'a'+1-won, n)) // the handle of the refused add is free
		d.want(t, 0, "revoked", "user", "revoke", p.Key().Hex(), "--yes")
	}
}

func (d *directSuite) checkDuplicateHandle(t *testing.T) {
	for n := range scaledRounds(8) {
		handle := fmt.Sprintf("same%d", n)
		var lines [][]string
		for range 3 {
			lines = append(lines, []string{"user", "add", "--handle", handle, "--sign-pub", team.NewPerson(t, handle).Key().NKey()})
		}
		wantOneWinner(t, "handle "+handle, d.runConcurrently(lines...))
		holders := 0
		for _, u := range d.listUsers(t) {
			if u.Handle == handle {
				holders++
			}
		}
		if holders != 1 {
			t.Errorf("%d users have the handle %s", holders, handle)
		}
	}
}

// checkBadNames checks that every name is refused that could mean something else in a subject,
// a key, a log line or a shell. Each name of a room goes to another command.
func (d *directSuite) checkBadNames(t *testing.T) {
	key := team.NewPerson(t, "x").Key().NKey()
	bad := []string{"", "a.b", "a*", "*", ">", "a b", "a\nb", "a\n", "Upper", "ä", strings.Repeat("a", 33), "-a", "a/b", "a\x00"[:1] + "\x1b[2J", "$x"}
	before := d.listUsers(t)
	for _, name := range append(bad[1:], "1a", "_a") { // an empty flag is a usage error
		d.want(t, 1, "a handle is 1 to 32 of a-z 0-9 _ - and starts with a letter", "user", "add", "--handle="+name, "--sign-pub", key)
	}
	for i, name := range append(bad, "a_b", "_a") {
		command := [][]string{
			{"room", "create", "--owner", d.Admin.Name, "--", name}, {"room", "add", "--", name, d.Admin.Name}, {"room", "members", "--", name},
		}[i%3]
		d.want(t, 1, "a room id is 1 to 32 of a-z 0-9 - and starts with a letter or digit", command...)
	}
	d.want(t, 1, "a role is member or admin", "user", "add", "--handle", "x", "--sign-pub", key, "--role", "root")
	d.want(t, 1, "a room role is reader, writer or owner", "room", "add", "line", d.Admin.Name, "--role", "admin")
	d.want(t, 2, "", "user", "add", "--handle", "x")
	d.want(t, 2, "", "room", "create")
	d.want(t, 2, "", "user", "revoke", "x", "y", "--yes")
	d.want(t, 2, "--yes", "user", "revoke", d.Admin.Name) // without a terminal, the command cannot ask for confirmation
	if after := d.listUsers(t); len(after) != len(before) {
		t.Errorf("%d users became %d", len(before), len(after))
	}
	d.want(t, 0, "added user", "user", "add", "--handle", "a"+strings.Repeat("-", 31), "--sign-pub", key)
}

// checkBadKeys checks that weak keys, for which anybody can forge a signature, and malformed
// keys are refused.
func (d *directSuite) checkBadKeys(t *testing.T) {
	for _, k := range []string{
		"0100000000000000000000000000000000000000000000000000000000000000", // the identity
		"ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f", // of order 2
		"0000000000000000000000000000000000000000000000000000000000000000", // of order 4
		"0000000000000000000000000000000000000000000000000000000000000080",
		"26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05", // of order 8
		"c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
		"eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f", // not canonical
		"0200000000000000000000000000000000000000000000000000000000000000", // not a point on the curve
	} {
		raw, err := hex.DecodeString(k)
		if err != nil {
			t.Fatal(err)
		}
		for _, spelling := range []string{k, bus.UserKey(raw).NKey()} {
			d.want(t, 1, "this user key", "user", "add", "--handle", "low", "--sign-pub", spelling)
		}
	}
	good := team.NewPerson(t, "x").Key()
	for _, k := range []string{"x", good.Hex()[1:], good.NKey()[1:], "A" + good.NKey()[1:]} {
		d.want(t, 1, "a user key is", "user", "add", "--handle", "low", "--sign-pub="+k)
	}
}

// checkRevoke checks that a revoke is final, can be repeated, and reserves the handle.
func (d *directSuite) checkRevoke(t *testing.T) {
	p := d.addUser(t, "gone")
	d.WaitForLogin(p, 1, 2, 3)
	for n, spelling := range []string{"gone", p.Key().Hex(), p.Key().NKey()} {
		words := "revoked gone"
		if n > 0 {
			words = "already_revoked gone"
		}
		r := d.want(t, 0, words, "user", "revoke", spelling, "--yes")
		if !strings.Contains(r.Stdout, "acknowledged by") {
			t.Errorf("revoke %d proves nothing: %s", n, r.Stdout)
		}
		for i, v := range d.TryLoginOnAllNodes(p) {
			if v != team.LoginDenied {
				t.Errorf("n%d: %s after revoke %d", i+1, v, n)
			}
		}
	}
	if u := d.user(t, p); u.Status != "revoked" || u.RevokedAt == nil || u.Handle != "gone" {
		t.Errorf("the record of a revoked user: %+v", u)
	}
	d.want(t, 1, "already registered", "user", "add", "--handle", "gone2", "--sign-pub", p.Key().NKey())
	d.want(t, 1, "is revoked", "room", "create", "goneroom", "--owner", "gone")
	d.want(t, 1, "no user nobody", "user", "revoke", "nobody", "--yes")
	d.want(t, 1, "no user "+team.NewPerson(t, "x").Key().NKey()[:1], "user", "revoke", team.NewPerson(t, "x").Key().Hex(), "--yes")
}

func (d *directSuite) checkLastAdmin(t *testing.T) {
	before := d.user(t, d.Admin)
	d.want(t, 1, "is the last active admin", "user", "revoke", d.Admin.Name, "--yes")
	if after := d.user(t, d.Admin); after != before {
		t.Errorf("the refused revoke changed %+v to %+v", before, after)
	}
	d.WaitForLogin(d.Admin, 1)
}

// checkMutualRevoke lets the only two admins revoke each other at the same moment. One of them
// must remain, or nobody could administer the cluster.
func (d *directSuite) checkMutualRevoke(t *testing.T) {
	for n := range scaledRounds(6) {
		other := team.NewPerson(t, fmt.Sprintf("admin%d", n))
		d.want(t, 0, "added user", "user", "add", "--handle", other.Name, "--sign-pub", other.Key().NKey(), "--role", "admin")
		results := d.runConcurrently(
			[]string{"user", "revoke", d.Admin.Name, "--yes"},
			[]string{"user", "revoke", other.Name, "--yes"},
		)
		if wantOneWinner(t, "is the last active admin", results) == 0 {
			d.Admin = other
		}
		var active []string
		for _, u := range d.listUsers(t) {
			if u.Role == "admin" && u.Status == "active" {
				active = append(active, u.Handle)
			}
		}
		if len(active) != 1 || active[0] != d.Admin.Name {
			t.Fatalf("round %d: active admins %v, want %s alone", n, active, d.Admin.Name)
		}
	}
}

// checkRooms checks what the commands for rooms store and list. What they say is compared in
// TestCLI.
func (d *directSuite) checkRooms(t *testing.T) {
	owner, guest := d.addUser(t, "owner"), d.addUser(t, "guest")
	d.want(t, 0, "room den, owned by owner", "room", "create", "den", "--owner", "owner")
	d.want(t, 1, "room den exists already", "room", "create", "den", "--owner", "owner")
	won := wantOneWinner(t, "room race exists already", d.runConcurrently(
		[]string{"room", "create", "race", "--owner", "owner"},
		[]string{"room", "create", "race", "--owner", "guest"},
	))
	winner := []string{"owner", "guest"}[won]

	d.want(t, 0, "guest is now writer in room den", "room", "add", "den", guest.Key().Hex(), "--role", "writer")

	var members struct {
		Room    string
		Members []struct {
			Handle, Role, Status, NKey string
			SignPub                    string `json:"sign_pub"`
			UserStatus                 string `json:"user_status"`
			RemovedAt                  *string
		}
	}
	roles := func(args ...string) map[string]string {
		t.Helper()
		members.Members = nil
		d.decode(t, &members, append([]string{"room", "members", "den"}, args...)...)
		out := map[string]string{}
		for _, m := range members.Members {
			out[m.Handle] = m.Role + " " + m.Status + " " + m.UserStatus
		}
		return out
	}
	wantRoles := func(want map[string]string, args ...string) {
		t.Helper()
		if got := roles(args...); fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("members of den %v: %v, want %v", args, got, want)
		}
	}
	wantRoles(map[string]string{"owner": "owner present active", "guest": "writer present active"})
	d.want(t, 0, "removed guest from room den", "room", "remove", "den", "guest")
	wantRoles(map[string]string{"owner": "owner present active"})
	wantRoles(map[string]string{"owner": "owner present active", "guest": "writer removed active"}, "--all")
	d.want(t, 0, "guest is now owner in room den", "room", "add", "den", "guest", "--role", "owner")
	wantRoles(map[string]string{"owner": "owner present active", "guest": "owner present active"})

	d.want(t, 0, "", "room", "create", "kept", "--owner", "owner", "--durable", "--encrypted")
	var list struct {
		Rooms []struct {
			Room, Status, Creator string
			Durable, Encrypted    bool
			Members               int
		}
	}
	d.decode(t, &list, "room", "list")
	seen := map[string]string{}
	for _, r := range list.Rooms {
		seen[r.Room] = fmt.Sprintf("%s %t %t %d", r.Status, r.Durable, r.Encrypted, r.Members)
	}
	for room, want := range map[string]string{"den": "active false false 2", "kept": "active true true 1", "race": "active false false 1"} {
		if seen[room] != want {
			t.Errorf("room %s in the list: %q, want %q", room, seen[room], want)
		}
	}
	var show struct {
		Room struct {
			Room, Creator string
			Members       []struct{ Handle, Role string }
		}
	}
	d.decode(t, &show, "room", "show", "race")
	if len(show.Room.Members) != 1 || show.Room.Members[0].Handle != winner || show.Room.Members[0].Role != "owner" {
		t.Errorf("room race, made by %s: %+v", winner, show)
	}
	var user struct {
		User struct {
			Handle string
			Rooms  []struct{ Room, Role string }
		}
	}
	d.decode(t, &user, "user", "show", owner.Key().NKey())
	if user.User.Handle != "owner" || len(user.User.Rooms) < 2 || user.User.Rooms[0].Room != "den" || user.User.Rooms[0].Role != "owner" {
		t.Errorf("user show: %+v", user)
	}
}

// roomStreams returns the streams of the durable rooms, as a membership service sees them.
func (d *directSuite) roomStreams(t *testing.T) jetstream.JetStream {
	t.Helper()
	return stream.JetStream(team.ConnectRoomsAccount(t, d.Cluster))
}

// checkDurableRooms creates, changes and archives rooms while no membership service runs.
// The stream of a room must be up to date when the command returns. With only the ops
// seed, the command cannot reach these streams: it must say so, and a membership
// service creates the stream later.
func (d *directSuite) checkDurableRooms(t *testing.T) {
	js := d.roomStreams(t)
	stored := func(room bus.RoomID) (keep jetstream.StreamConfig, err error) {
		s, err := js.Stream(t.Context(), protocol.RoomStream(room))
		if err != nil {
			return keep, err
		}
		return s.CachedInfo().Config, nil
	}
	wants := func(room bus.RoomID, messages, bytes int64) {
		t.Helper()
		if keep, err := stored(room); err != nil || keep.MaxMsgs != messages || keep.MaxBytes != bytes {
			t.Errorf("the stream of %s keeps %d messages and %d bytes, %v; want %d and %d",
				room, keep.MaxMsgs, keep.MaxBytes, err, messages, bytes)
		}
	}
	for _, i := range d.Nodes() {
		d.Term(i, cluster.Membership)
	}
	d.want(t, 0, "owned by owner", "room", "create", "minutes", "--owner", "owner", "--durable", "--max-messages", "7")
	wants("minutes", 7, 32<<20)
	d.want(t, 0, "updated room minutes", "room", "set", "minutes", "--max-messages", "9")
	wants("minutes", 9, 32<<20)
	d.want(t, 1, "room minutes keeps no message 7", "room", "delete-message", "minutes", "7", "--yes")
	d.want(t, 0, "owned by owner", "room", "create", "vast", "--owner", "owner", "--durable", "--max-bytes", "4GiB")
	d.want(t, 0, "owned by owner", "room", "create", "huge", "--owner", "owner", "--durable", "--max-bytes", "4GiB")
	d.want(t, 1, "there is no space for the messages of room minutes", "room", "set", "minutes", "--max-bytes", "4GiB")
	var show struct {
		Room struct{ Retention bus.Retention }
	}
	if d.decode(t, &show, "room", "show", "minutes"); show.Room.Retention.MaxBytes != 32<<20 {
		t.Errorf("the record promises what was refused: %+v", show.Room.Retention)
	}
	d.want(t, 0, "archived room huge", "room", "archive", "huge", "--messages", "purge", "--yes")
	d.want(t, 0, "archived room vast", "room", "archive", "vast", "--messages", "purge", "--yes")
	d.want(t, 0, "archived room minutes", "room", "archive", "minutes", "--messages", "purge", "--yes")
	if _, err := stored("minutes"); !errors.Is(err, jetstream.ErrStreamNotFound) {
		t.Errorf("what the archived room had stored: %v, want no stream", err)
	}
	owner, _, _ := d.View.State().UserByHandle("owner")
	file := filepath.Join(t.TempDir(), "rooms")
	document := `{"kind":"room","room":"%s","creator":"%s","status":"%s","durable":true,"encrypted":false,"description":""}` + "\n"
	if err := os.WriteFile(file,
		[]byte(fmt.Sprintf(document, "moved", owner.Key.Hex(), "active")+fmt.Sprintf(document, "attic", owner.Key.Hex(), "archived")),
		0o600); err != nil {
		t.Fatal(err)
	}
	d.want(t, 0, "created", "import", file, "--expect", "rooms=2", "--yes")
	wants("moved", -1, 32<<20)
	d.want(t, 0, "nothing: deleted", "room", "show", "attic") // otherwise a backup would look for its messages

	seed, err := os.ReadFile(d.Seed("ops"))
	if err != nil {
		t.Fatal(err)
	}
	alone := filepath.Join(t.TempDir(), "ops.nk")
	if err := os.WriteFile(alone, seed, 0o600); err != nil {
		t.Fatal(err)
	}
	d.want(t, 0, "room later stores nothing until a unibus-membership has made its stream",
		"--ops-seed", alone, "room", "create", "later", "--owner", "owner", "--durable")
	if _, err := stored("later"); !errors.Is(err, jetstream.ErrStreamNotFound) {
		t.Errorf("the ops seed alone reaches the stream of a room: %v", err)
	}
	for _, i := range d.Nodes() {
		d.StartNode(i, cluster.Membership)
	}
	d.WaitHealthy(time.Minute)
	cluster.WaitFor(t, 20*time.Second, "a membership to make the stream", func() error { _, err := stored("later"); return err })
	r, err := d.API(1, d.Admin).Send(t.Context(), team.Request{
		Method: "PATCH", Path: "/v1/rooms/later", Header: http.Header{"If-Match": {`"1"`}},
		Body: []byte(`{"retention":{"max_age_seconds":0,"max_bytes":67108864,"max_messages":0}}`),
	})
	if err != nil || r.Status != http.StatusConflict {
		t.Errorf("a change of another revision: %v %v", r, err)
	}
	wants("later", -1, 32<<20)
}

// checkRoomLimit puts one user into rooms until the limit, with concurrent attempts for the
// last places, by an operator and on all nodes. With one room too many, the user could not
// connect at all. The command line must refuse it too.
func (d *directSuite) checkRoomLimit(t *testing.T) {
	p := d.addUser(t, "busy")
	const racers, places = 16, 8
	var made, over atomic.Int64
	create := func(n int) {
		var err error
		id := bus.RoomID(fmt.Sprintf("busy%d", n))
		if node := n % 4; node == 0 {
			_, err = d.Store.CreateRoom(t.Context(), id, p.Key(), bus.RoomOptions{})
		} else if r := d.API(node, d.Admin).Do(t, "POST", "/v1/rooms", dict{"room": id, "owner": p.Name}); r.Status > 299 {
			err = bus.E(r.Code(), "%s", r)
		}
		switch {
		case err == nil:
			made.Add(1)
		case bus.CodeOf(err) == bus.Conflict && strings.Contains(err.Error(), "the most a user may be in"):
			over.Add(1)
		default:
			t.Errorf("room %d: %v", n, err)
		}
	}
	d.AddRooms(record.MaxRoomsPerUser-places, "busy", p)
	made.Store(record.MaxRoomsPerUser - places)
	var wg sync.WaitGroup
	for n := range racers {
		wg.Go(func() { create(record.MaxRoomsPerUser - places + n) })
	}
	wg.Wait()
	if made.Load() != record.MaxRoomsPerUser || over.Load() != racers-places {
		t.Fatalf("%d rooms were made, %d refused; the limit is %d", made.Load(), over.Load(), record.MaxRoomsPerUser)
	}
	d.want(t, 1, "500 rooms, the most a user may be in", "room", "add", "den", "busy")
	d.want(t, 1, "500 rooms, the most a user may be in", "room", "create", "toomany", "--owner", "busy", "--durable")
	d.want(t, 1, "no room toomany", "room", "show", "toomany")
	if _, err := d.roomStreams(t).Stream(t.Context(), protocol.RoomStream("toomany")); !errors.Is(err, jetstream.ErrStreamNotFound) {
		t.Errorf("the refused room has a stream, which nobody deletes: %v", err)
	}
	d.WaitForLogin(p, 1, 2, 3) // the permissions for all rooms fit into the credentials
	d.want(t, 0, "removed busy", "room", "remove", "busy0", "busy", "--yes")
	d.want(t, 0, "is writer", "room", "add", "den", "busy")
}

// checkBadRecords writes malformed records by hand. Each must deny access to its own user,
// be reported everywhere, and affect nobody else.
func (d *directSuite) checkBadRecords(t *testing.T) {
	s := team.NewNATSCLI(d.World)
	if r := s.WriteContext("user", "context", "ops"); r.Code != 0 {
		t.Fatal(r.Stderr)
	}
	victim := d.addUser(t, "victim")
	copied := team.NewPerson(t, "copied")
	neighbour := d.addUser(t, "neighbour")
	future := d.addUser(t, "future")
	odd := d.addUser(t, "odd")
	garbage := team.NewPerson(t, "garbage")
	erased := d.addUser(t, "erased")
	get := func(p *team.Person) string {
		return s.Run("--context", "unibus-ops", "kv", "get", stream.Users, p.Key().Hex(), "--raw").Stdout
	}
	put := func(p *team.Person, value string) {
		t.Helper()
		s.Must("--context", "unibus-ops", "kv", "put", stream.Users, p.Key().Hex(), value)
	}
	good := get(victim)
	if !strings.Contains(good, `"victim"`) {
		t.Fatalf("nats kv get: %q", good)
	}
	var before struct{ User bus.UserInfo }
	if err := json.Unmarshal([]byte(d.run("user", "show", "victim", "--json").Stdout), &before); err != nil {
		t.Fatal(err)
	}
	put(victim, `{"v":1,"sign_pub":`)
	put(copied, get(neighbour)) // a copy of an active user's record under another key
	put(future, strings.Replace(get(future), `"v":1`, `"v":2`, 1))
	put(odd, strings.Replace(get(odd), `"member"`, `"emperor"`, 1))
	put(garbage, "garbage")
	s.Must("--context", "unibus-ops", "kv", "del", stream.Users, erased.Key().Hex(), "--force")
	bad := []*team.Person{victim, copied, future, odd, garbage, erased}
	for _, p := range bad {
		for i, v := range d.TryLoginOnAllNodes(p) {
			if v != team.LoginDenied {
				t.Errorf("n%d: %s, whose record is bad: %s", i+1, p.Name, v)
			}
		}
	}
	d.WaitForLogin(neighbour, 1, 2, 3)
	d.WaitForLogin(d.Admin, 1, 2, 3)

	r := d.want(t, 0, "WARNING", "user", "list")
	for _, p := range bad {
		if !strings.Contains(r.Stderr, "kv history "+stream.Users+" "+p.Key().Hex()) {
			t.Errorf("the warnings do not name %s and its repair:\n%s", p.Name, r.Stderr)
		}
		d.want(t, 1, "already registered", "user", "add", "--handle", "fresh", "--sign-pub", p.Key().Hex())
	}
	d.want(t, 1, "cannot be read", "user", "revoke", victim.Key().Hex(), "--yes")
	for _, i := range d.Nodes() {
		for _, service := range []cluster.Service{cluster.Authcallout, cluster.Membership} {
			d.waitMetric(t, i, service, "unibus_kv_broken_records", len(bad))
			if log := d.LogTail(i, service, 10_000); !strings.Contains(log, "record cannot be decoded") ||
				!strings.Contains(log, victim.Key().Hex()) {
				t.Errorf("the log of %s of n%d does not tell", service, i)
			}
		}
	}
	d.addUser(t, "unharmed")
	s.Must("--context", "unibus-ops", "kv", "revert", stream.Users, victim.Key().Hex(), fmt.Sprint(before.User.Revision), "--force") // as doctor says
	d.WaitForLogin(victim, 1, 2, 3)
	d.waitMetric(t, 1, cluster.Authcallout, "unibus_kv_broken_records", len(bad)-1)
}

// waitMetric waits until a metric of a service has this value.
func (d *directSuite) waitMetric(t *testing.T, i int, s cluster.Service, name string, want int) {
	t.Helper()
	line := fmt.Sprintf("\n%s %d\n", name, want)
	cluster.WaitFor(t, 5*time.Second, fmt.Sprintf("%s of %s of n%d to be %d", name, s, i, want), func() error {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, d.AdminURL(i, s)+"/metrics", nil)
		if err != nil {
			return err
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		defer func() { _ = resp.Body.Close() }()
		body, err := io.ReadAll(resp.Body)
		if err == nil && !strings.Contains(string(body), line) {
			err = errors.New(regexp.MustCompile("(?m)^"+name+".*$").FindString(string(body)) + " is there instead")
		}
		return err
	})
}

// checkPausedService pauses one auth service. A revoke must name the service, wait only
// until its lease has expired, and still hold when the service continues.
func (d *directSuite) checkPausedService(t *testing.T) {
	p := d.addUser(t, "slow")
	d.WaitForLogin(p, 1, 2, 3)
	started := time.Now()
	d.Pause(2, cluster.Authcallout)
	defer d.Resume(2, cluster.Authcallout)
	r := d.want(t, 0, "waiting for the lease of authcallout-n2", "user", "revoke", "slow", "--yes")
	took := time.Since(started)
	limit := tier.Limit(cluster.ShortLease+3*time.Second, lease.MaxLease) // it must not wait for the default lease
	if took > limit || took < cluster.ShortLease {
		t.Errorf("the revoke took %s with a silent lease of %s", took.Round(time.Millisecond), cluster.ShortLease)
	}
	if !strings.Contains(r.Stderr, "waiting for the lease of authcallout-n2") ||
		!strings.Contains(r.Stdout, "waited for the lease of authcallout-n2") ||
		strings.Contains(r.Stderr, "authcallout-n1") {
		t.Errorf("it said:\n%s%s", r.Stdout, r.Stderr)
	}
	t.Logf("a revoke with a silent holder: %s", took.Round(time.Millisecond))
	for i, v := range d.TryLoginOnAllNodes(p) {
		if v == team.LoginAccepted {
			t.Errorf("n%d admitted after the revoke", i+1)
		}
	}
	d.Resume(2, cluster.Authcallout)
	for i, v := range d.TryLoginOnAllNodes(p) {
		if v == team.LoginAccepted {
			t.Errorf("n%d admitted after the callout woke up", i+1)
		}
	}
	d.WaitHealthy(15 * time.Second)
}

// checkLateQuorum starts a command that gets its first proof only after the usual time limit, as
// with very many records on a busy machine. With --timeout it must wait.
func (d *directSuite) checkLateQuorum(t *testing.T) {
	for _, i := range []int{2, 3} {
		d.Pause(i, cluster.NATS)
		defer d.Resume(i, cluster.NATS)
	}
	ended := make(chan cluster.Result, 1)
	go func() { ended <- d.run("--timeout", "60s", "user", "list") }()
	cluster.Hold(t, 3*time.Second, "a command with --timeout waits for a quorum", func() error {
		select {
		case r := <-ended:
			return fmt.Errorf("exit %d: %s", r.Code, r.Stderr)
		default:
			return nil
		}
	})
	d.Resume(2, cluster.NATS)
	d.Resume(3, cluster.NATS)
	if r := <-ended; r.Code != 0 {
		t.Errorf("exit %d when the quorum is back: %s", r.Code, r.Stderr)
	}
	d.WaitHealthy(time.Minute)
}

// checkInterruptedRevoke interrupts a revoke while it waits. The change remains, the audit has its
// outcome, and the next revoke proves it.
func (d *directSuite) checkInterruptedRevoke(t *testing.T) {
	p := d.addUser(t, "cut")
	d.Pause(2, cluster.Authcallout)
	defer d.Resume(2, cluster.Authcallout)
	cmd := exec.CommandContext(t.Context(), filepath.Join(d.Bin, "unibusctl"), "--direct", "user", "revoke", "cut", "--yes")
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + d.Dir}
	for k, v := range d.CLIEnv(filepath.Join(d.Dir, "admin.nk")) {
		cmd.Env = append(cmd.Env, k+"="+v)
	}
	var output cluster.Buffer
	cmd.Stdout, cmd.Stderr = &output, &output
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, cluster.ShortLease, "the revoke to wait", func() error {
		if !strings.Contains(output.String(), "waiting for the lease of authcallout-n2") {
			return fmt.Errorf("it said %q", output.String())
		}
		return nil
	})
	if err := cmd.Process.Signal(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	sent := time.Now()
	_ = cmd.Wait()
	if code := cmd.ProcessState.ExitCode(); code != 130 || time.Since(sent) > cluster.Patience ||
		(!strings.Contains(output.String(), "saved, but not confirmed") &&
			!strings.Contains(output.String(), "the change may or may not have been made\nTry: unibusctl --direct user show cut shows it")) {
		t.Errorf("exit %d, %s after SIGINT: %s", code, time.Since(sent).Round(time.Millisecond), output.String())
	}
	d.Resume(2, cluster.Authcallout)
	d.want(t, 0, "user.revoke", "audit", "list", "--user", "cut", "--kind", "outcome", "--result", "unproven")
	d.want(t, 0, "already_revoked cut", "user", "revoke", "cut", "--yes")
	for i, v := range d.TryLoginOnAllNodes(p) {
		if v == team.LoginAccepted {
			t.Errorf("n%d admitted a revoked user", i+1)
		}
	}
	d.WaitHealthy(15 * time.Second)
}

// checkFullStreams fills streams to their limits, and reserves all storage of the account.
// Adding and revoking users must still work. Without UNIBUS_FULL the limits are lower,
// and only the smaller streams are filled.
func (d *directSuite) checkFullStreams(t *testing.T) {
	streams := map[string]int{stream.Name(stream.Nonces): 900, stream.Name(stream.Invites): 60 << 10}
	if cluster.Full {
		streams[stream.Name(stream.RoomKeys)] = 60 << 10
		streams[stream.Audit] = 60 << 10
	} else {
		for name := range streams {
			team.SetStreamMaxBytes(t, d.Ops(), name, 4<<20)
		}
	}
	for name, size := range streams {
		sent, err := d.fillStream(t, name, size)
		t.Logf("%s: %d records of %d bytes: %v", name, sent, size, err)
		if name != stream.Audit && err == nil { // the audit log drops its oldest entries instead
			t.Errorf("%s takes more than its cap", name)
		}
	}
	d.fillReservation(t)
	p := d.addUser(t, "fits")
	d.WaitForLogin(p, 1, 2, 3)
	d.want(t, 0, "is now writer in room den", "room", "add", "den", "fits")
	d.want(t, 0, "revoked fits", "user", "revoke", "fits", "--yes")
	for i, v := range d.TryLoginOnAllNodes(p) {
		if v != team.LoginDenied {
			t.Errorf("n%d: %s after the revoke", i+1, v)
		}
	}
}

// fillStream publishes records to a stream until it refuses one, or has accepted 10 % more
// than its limit.
func (d *directSuite) fillStream(t *testing.T, name string, size int) (sent int, err error) {
	t.Helper()
	var limit int64
	for _, s := range stream.Definitions() {
		if s.Name == name {
			limit = s.MaxBytes
		}
	}
	prefix := "$KV." + strings.TrimPrefix(name, "KV_") + ".fill."
	if name == stream.Audit {
		prefix = "unibus.audit.fill."
	}
	js, err := jetstream.New(d.Ops(), jetstream.WithPublishAsyncMaxPending(64), jetstream.WithPublishAsyncTimeout(30*time.Second))
	if err != nil {
		t.Fatal(err)
	}
	value := bytes.Repeat([]byte("x"), size)
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	var batch []jetstream.PubAckFuture
	for ctx.Err() == nil && int64(sent)*int64(size) < limit+limit/10 {
		batch = batch[:0]
		for range 64 {
			ack, err := js.PublishMsgAsync(&nats.Msg{Subject: fmt.Sprintf("%s%d", prefix, sent), Data: value})
			if err != nil {
				return sent, err
			}
			batch = append(batch, ack)
			sent++
		}
		for _, ack := range batch {
			select {
			case <-ack.Ok():
			case err := <-ack.Err():
				return sent, err
			case <-ctx.Done():
				t.Fatalf("%s: %d records in four minutes", name, sent)
			}
		}
	}
	return sent, nil
}

// fillReservation creates streams until account CTRL can reserve no more storage, as
// an operator could by mistake.
func (d *directSuite) fillReservation(t *testing.T) {
	t.Helper()
	js, err := jetstream.New(d.Ops())
	if err != nil {
		t.Fatal(err)
	}
	refused := 0
	for size := int64(1 << 30); size >= 1<<20; size /= 2 {
		name := fmt.Sprintf("fill-%d", size)
		_, err := js.CreateStream(t.Context(), jetstream.StreamConfig{
			Name: name, Subjects: []string{"fill." + name}, MaxBytes: size, Replicas: stream.Replicas, Storage: jetstream.FileStorage,
		})
		var api *jetstream.APIError
		switch {
		case errors.As(err, &api):
			refused++
			t.Logf("%s: %v", name, err)
		case err != nil:
			t.Fatalf("%s: %v", name, err)
		}
	}
	if refused == 0 {
		t.Error("account CTRL has no cap")
	}
}
