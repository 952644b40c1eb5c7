package bench

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"filippo.io/age"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

const (
	fleetRoom   = "fleet"
	fleetIssuer = "https://sso.test"
)

// fleet is a cluster whose users are all in one room, with an open invite for every second user.
type fleet struct {
	*world
	users  []*team.Person
	member *team.Person // signs in with an account
	n      int          // counts the operations, which take a new user each
}

// BenchmarkGrowth compares single operations in clusters of 20,000 and of 200 users, in alternating rounds. It also prints what
// the commands that read everything need. It runs once, regardless of b.N.
func BenchmarkGrowth(b *testing.B) {
	rounds, large, t := sized(21, 7), sized(20_000, 2000), table{os.Stdout}
	if n := os.Getenv("UNIBUS_BENCH_USERS"); n != "" {
		_, err := fmt.Sscan(n, &large)
		must(b, err)
	}
	few, many := newFleet(b, 200), newFleet(b, large)
	t.head("%d alternating rounds with 200 and with %d users in one room, and half as many invites.", rounds, large)
	for _, op := range []struct {
		name string
		do   func(*fleet, *testing.B)
	}{
		{"room pub", (*fleet).publish},
		{"login", (*fleet).login},
		{"sign-in", (*fleet).signIn},
		{"join without a handle in the invite", (*fleet).join},
		{"room add", (*fleet).changeRole},
		{"user suspend", (*fleet).suspend},
		{"first page of users", (*fleet).listPage},
	} {
		timed := func(f *fleet) func() float64 {
			return func() float64 {
				f.n++
				began := time.Now()
				op.do(f, b)
				return time.Since(began).Seconds() * 1000
			}
		}
		took := alternate(rounds, timed(few), timed(many))
		t.ratioRow(op.name+", many users / few", "<= 1.5x", took[1], took[0])
		t.row("  few / many", "", "%.1f / %.1f ms", median(took[0]), median(took[1]))
	}
	key, err := age.GenerateX25519Identity()
	must(b, err)
	file, backup := filepath.Join(b.TempDir(), "access.yaml"), filepath.Join(b.TempDir(), "backup")
	for _, c := range []struct {
		name string
		args []string
	}{
		{"user list", []string{"user", "list"}},
		{"room members", []string{"room", "members", fleetRoom}},
		{"invite list", []string{"invite", "list"}},
		{"access export", []string{"access", "export"}},
		{"apply without changes", []string{"apply", file}},
		{"backup create", []string{"--direct", "backup", "create", "--out", backup, "--recipient", key.Recipient().String()}},
	} {
		var usage [2]string
		for i, f := range []*fleet{few, many} {
			var exported bytes.Buffer
			if c.args[0] == "apply" {
				f.run(b, &exported, "access", "export")
				must(b, os.WriteFile(file, exported.Bytes(), 0o600))
			}
			must(b, os.RemoveAll(backup))
			usage[i] = f.measureUsage(b, c.args...)
		}
		t.row(c.name+": CPU and memory of unibusctl, few / many", "linear", "%s / %s", usage[0], usage[1])
	}
}

func newFleet(b *testing.B, users int) *fleet {
	f := &fleet{world: newWorld(b, cluster.Options{}), member: team.NewPerson(b, "employee")}
	f.WriteAdminSeed(f.Admin)
	f.AddRoom(fleetRoom, f.Admin, bus.RoomOptions{Durable: true})
	now := time.Now().UTC()
	f.BulkLoad(func(put team.Put) {
		for i := range users / 2 {
			id := fmt.Sprintf("%016x", i)
			put(stream.Invites, id, dict{
				"v": 1, "id": id, "secret_sha256": "none", "status": bus.InviteOpen, "role": bus.Member,
				"expires_at": now.Add(24 * time.Hour), "created_at": now, "created_by": "direct",
			})
		}
	})
	f.users = f.AddUsers(users, "host", fleetRoom)
	f.RetryChange("set the provider", func(ctx context.Context) (change.Result, error) {
		return change.SetSSO(ctx, f.Store, bus.SSOSettings{
			Issuer: fleetIssuer, Client: "unibus", Lasts: 3600, SignIn: 3600,
			Groups: []bus.SSOGroup{{Group: "staff", Rooms: []bus.InvitedRoom{{Room: fleetRoom, Role: bus.Reader}}}},
		})
	})
	f.signIn(b)
	return f
}

// run runs unibusctl as the admin.
func (f *fleet) run(b *testing.B, stdout io.Writer, args ...string) {
	var stderr bytes.Buffer
	cmd := f.CLICommand(nil, args...)
	cmd.Stdout, cmd.Stderr = stdout, &stderr
	if err := cmd.Run(); err != nil {
		b.Errorf("unibusctl %v: %v: %.1000s", args, err, &stderr)
	}
}

// measureUsage returns the processor time and the peak memory of a command. It watches the process, because the kernel's own
// figure includes the memory of the parent.
func (f *fleet) measureUsage(b *testing.B, args ...string) string {
	cmd, ended := f.CLICommand(nil, args...), make(chan error, 1)
	must(b, cmd.Start())
	go func() { ended <- cmd.Wait() }()
	for peak := int64(0); ; {
		select {
		case err := <-ended:
			if err != nil {
				b.Errorf("unibusctl %v: %v", args, err)
			}
			return fmt.Sprintf("%.2f s, %d MiB", (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds(), peak>>10)
		case <-time.After(5 * time.Millisecond):
			kib, _ := cluster.ProcessMemoryKiB(cmd.Process.Pid, "VmHWM") // 0 once it has ended
			peak = max(peak, kib)
		}
	}
}

func (f *fleet) publish(b *testing.B) { f.run(b, io.Discard, "room", "pub", fleetRoom, "hello") }

func (f *fleet) login(b *testing.B) {
	c, err := f.connectOnce(1, f.users[f.n], toRooms)
	must(b, err)
	c.Close()
}

// signIn does what the API does once it has verified a token.
func (f *fleet) signIn(b *testing.B) {
	now := time.Now()
	_, err := change.SignIn(b.Context(), f.Store, access.Token{
		Issuer: fleetIssuer, Client: "unibus", Subject: "1", Name: f.member.Name, At: now, SignedIn: now, Groups: []string{"staff"},
	}, f.member.Key(), "", false)
	must(b, err)
}

// join includes the creation of the invite.
func (f *fleet) join(b *testing.B) {
	invite, err := f.Store.CreateInvite(b.Context(), bus.NewInvite{Role: bus.Member})
	must(b, err)
	p := team.NewPerson(b, fmt.Sprint("new-", f.n))
	_, err = f.SDK(b, p).Enroll(b.Context(), invite.Token, bus.Handle(p.Name))
	must(b, err)
}

func (f *fleet) changeRole(b *testing.B) {
	f.run(b, io.Discard, "room", "add", fleetRoom, f.users[f.n].Name, "--role", "reader")
}

func (f *fleet) suspend(b *testing.B) {
	_, err := f.SDK(b, f.Admin).SuspendUser(b.Context(), f.users[f.n].Name)
	must(b, err)
}

func (f *fleet) listPage(b *testing.B) {
	_, _, err := f.SDK(b, f.Admin).Users(b.Context(), bus.UserQuery{})
	must(b, err)
}
