package bench

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// teamSize is the size of a team that is migrated by an access file or an import.
type teamSize struct{ users, rooms, members int }

func (s teamSize) times(n int) teamSize { return teamSize{n * s.users, n * s.rooms, n * s.members} }

// BenchmarkFirstHour measures how long unibusctl apply and unibusctl import take for a
// new team in a new cluster, beside the programs of olderRelease, and for a team of ten
// times that size. The processor time counts all processes of a cluster, and unibusctl.
func BenchmarkFirstHour(b *testing.B) {
	one := teamSize{500, 200, 4000}
	t := table{os.Stdout}
	t.head("%d users, %d rooms, %d memberships.", one.users, one.rooms, one.members)
	for _, way := range []struct {
		name  string
		moves func(w *world, s teamSize) migrationCost
	}{{"apply", (*world).measureApply}, {"import", (*world).measureImport}} {
		in := func(name, programs string, s teamSize) (m migrationCost) {
			b.Run(way.name+"/"+name, func(b *testing.B) { // its cluster ends with it
				w := newWorld(b, cluster.Options{Bin: programs})
				w.WriteAdminSeed(w.Admin)
				w.WaitHealthy(time.Minute)
				m = way.moves(w, s)
			})
			t.row(way.name+", "+name, "", "%s", m)
			return m
		}
		before := in(olderRelease, cluster.Released(b, olderRelease), one)
		now := in("this", "", one)
		ten := in("tenfold", "", one.times(10))
		t.row("  this / "+olderRelease+": time, processor time", "<= 1.1", "%s", now.relativeTo(before))
		t.row("  tenfold / this: time, processor time", "<= 10", "%s", ten.relativeTo(now))
	}
}

// BenchmarkGrants measures unibusctl apply for new users with one grant each, and a revoke that another admin makes meanwhile.
func BenchmarkGrants(b *testing.B) {
	t := table{os.Stdout}
	t.head("New users with a grant each.")
	for _, size := range sized([]int{1000, 10_000}, []int{200}) {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			w := newWorld(b, cluster.Options{Accounts: []string{"shop"}})
			w.WriteAdminSeed(w.Admin)
			w.AddUser("leaver")
			var users, grants strings.Builder
			for u := range size {
				fmt.Fprintf(&users, "  user-%d: {key: %s}\n", u, team.NewPerson(b, "x").Key().NKey())
				fmt.Fprintf(&grants, "      user-%d: full\n", u)
			}
			file := w.write("access.yaml", "version: 3\nusers:\n"+users.String()+"accounts:\n  shop:\n    users:\n"+grants.String())
			revoked := make(chan string, 1)
			revoke := time.AfterFunc(time.Duration(size)*5*time.Millisecond, func() { // about half way
				began := time.Now()
				err := w.CLICommand(nil, "user", "revoke", "leaver", "--yes").Run()
				revoked <- fmt.Sprintf("%.2f s, confirmed: %t", time.Since(began).Seconds(), err == nil)
			})
			defer revoke.Stop()
			t.row(fmt.Sprint("apply of ", size), "", "%s", w.measureCommand("apply", file, "--yes"))
			if !revoke.Stop() {
				t.row("  a revoke meanwhile", "15 s", "%s", <-revoked)
			}
		})
	}
}

// migrationCost is the time that the migration of a team took.
type migrationCost struct {
	took time.Duration
	cpu  float64 // ms
}

func (m migrationCost) String() string {
	return fmt.Sprintf("%.1f s, %.1f s CPU", m.took.Seconds(), m.cpu/1000)
}

func (m migrationCost) relativeTo(other migrationCost) string {
	return fmt.Sprintf("%.2f, %.2f", m.took.Seconds()/other.took.Seconds(), m.cpu/other.cpu)
}

// measureCommand runs unibusctl, which must succeed.
func (w *world) measureCommand(args ...string) migrationCost {
	w.T.Helper()
	spent := func() float64 {
		return w.cpu(cluster.NATS) + w.cpu(cluster.Membership) + w.cpu(cluster.Authcallout)
	}
	cmd := w.CLICommand(nil, args...)
	var said strings.Builder
	cmd.Stderr = &said
	before, began := spent(), time.Now()
	if err := cmd.Run(); err != nil {
		w.T.Fatalf("unibusctl %v: %v\n%.2000s", args, err, said.String())
	}
	took := time.Since(began)
	own := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	return migrationCost{took, spent() - before + float64(own.Milliseconds())}
}

// each calls member for the members of each room, of which the first is the owner.
func (s teamSize) each(room func(r int), member func(r, user int, role string)) {
	for r := range s.rooms {
		room(r)
		for m := range s.members / s.rooms {
			role := "writer"
			if m == 0 {
				role = "owner"
			}
			member(r, (7*r+m)%s.users, role)
		}
	}
}

func (w *world) write(name, text string) string {
	file := filepath.Join(w.T.TempDir(), name)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		w.T.Fatal(err)
	}
	return file
}

// measureApply applies an access file of a new team.
func (w *world) measureApply(s teamSize) migrationCost {
	var text strings.Builder
	text.WriteString("users:\n")
	for u := range s.users {
		fmt.Fprintf(&text, "  user-%d: {key: %s}\n", u, team.NewPerson(w.T, "x").Key().NKey())
	}
	text.WriteString("rooms:\n")
	s.each(func(r int) { fmt.Fprintf(&text, "  room-%d:\n    members:\n", r) },
		func(_, u int, role string) { fmt.Fprintf(&text, "      user-%d: %s\n", u, role) })
	return w.measureCommand("apply", w.write("access.yaml", text.String()), "--yes")
}

// measureImport imports the same team from another system.
func (w *world) measureImport(s teamSize) migrationCost {
	var text strings.Builder
	keys := make([]string, s.users)
	for u := range keys {
		keys[u] = team.NewPerson(w.T, "x").Key().Hex()
		fmt.Fprintf(&text,
			`{"kind":"user","sign_pub":%q,"handle":"user-%d","role":"member","status":"active","expires_at":null}`+"\n", keys[u], u)
	}
	s.each(func(r int) {
		fmt.Fprintf(&text,
			`{"kind":"room","room":"room-%d","creator":%q,"status":"active","durable":false,"encrypted":false,"description":""}`+"\n",
			r, keys[0])
	}, func(r, u int, role string) {
		fmt.Fprintf(&text, `{"kind":"member","room":"room-%d","sign_pub":%q,"role":%q,"status":"present"}`+"\n", r, keys[u], role)
	})
	counts := fmt.Sprintf("users=%d,rooms=%d,members=%d", s.users, s.rooms, s.rooms*(s.members/s.rooms))
	return w.measureCommand("--direct", "import", w.write("old.ndjson", text.String()), "--expect", counts, "--yes")
}
