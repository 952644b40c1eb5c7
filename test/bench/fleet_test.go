package bench

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// The size of BenchmarkFleet.
const (
	fleetHosts  = 400
	fleetRounds = 21
	fleetTopic  = "cmd.all.ping"
)

// BenchmarkFleet measures one command that sends a request to 400 hosts, from its start to its exit. It compares
// `unibusctl request --all` with `nats request`, and with the smallest Go program, on three bare servers with static
// users. The commands take turns. It runs once, regardless of b.N.
func BenchmarkFleet(b *testing.B) {
	smallest := filepath.Join(b.TempDir(), "ask")
	if out, err := exec.CommandContext(b.Context(), "go", "build", "-o", smallest, "./testdata/ask").CombinedOutput(); err != nil {
		b.Fatalf("%v: %s", err, out)
	}
	natsCLI, w := cluster.NatsCLI(b), newWorld(b, cluster.Options{})
	operator := w.AddUser("operator")
	hosts := w.startFleet(b, operator)
	bare := startBareFleet(b, operator, hosts)
	seed := operator.SeedFile(b)
	count := strconv.Itoa(fleetHosts)
	commands := []struct {
		name string
		new  func() *exec.Cmd
	}{
		{"unibusctl request --all", func() *exec.Cmd {
			return w.CLICommand(map[string]string{"UNIBUS_IDENTITY": seed}, "request", "fleet", fleetTopic, "--all")
		}},
		{"nats request on bare NATS", func() *exec.Cmd {
			return exec.CommandContext(b.Context(), natsCLI, "--no-context", "--server", bare.URLs(bare.NATSURL), "--tlsca", bare.CA(),
				"--nkey", seed, "request", fleetTopic, "", "--replies", count, "--raw")
		}},
		{"the smallest Go program on bare NATS", func() *exec.Cmd {
			return exec.CommandContext(b.Context(), smallest, bare.URLs(bare.NATSURL), bare.CA(), seed, fleetTopic, count)
		}},
	}
	for _, c := range commands { // until the subscriptions have reached all nodes
		cluster.WaitFor(b, time.Minute, c.name, func() error { _, err := timeFleetCommand(c.new()); return err })
	}
	took := make([][]float64, len(commands))
	for round := range fleetRounds {
		for turn := range commands {
			i := (round + turn) % len(commands)
			elapsed, err := timeFleetCommand(commands[i].new())
			must(b, err)
			took[i] = append(took[i], elapsed)
		}
	}
	t := table{os.Stdout}
	t.head("%d alternating rounds of one command that gets a response from each of %d hosts.", fleetRounds, fleetHosts)
	for i, c := range commands {
		t.row(c.name, "", "%.0f ms (%.0f to %.0f)", median(took[i]), slices.Min(took[i]), slices.Max(took[i]))
	}
	t.row("unibusctl / nats request", "<= 1.5x", "%.2fx", median(took[0])/median(took[1]))
	t.row("unibusctl / the smallest Go program", "", "%.2fx", median(took[0])/median(took[2]))
}

// timeFleetCommand runs a command, and returns its time in milliseconds if it has printed the response of every host.
func timeFleetCommand(cmd *exec.Cmd) (float64, error) {
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	began := time.Now()
	err := cmd.Run()
	took := time.Since(began).Seconds() * 1000
	if n := strings.Count(stdout.String(), "pong"); err != nil || n != fleetHosts {
		return 0, fmt.Errorf("%s has printed %d responses and ended with %s: %s", filepath.Base(cmd.Path), n, cmd.ProcessState, &stderr)
	}
	return took, nil
}

// startFleet adds machines that are limited to their own topics, and lets each respond through the SDK.
func (w *world) startFleet(b *testing.B, owner *team.Person) []*team.Person {
	w.AddRoom("fleet", owner, bus.RoomOptions{})
	hosts, now := make([]*team.Person, fleetHosts), time.Now().UTC().Truncate(time.Millisecond)
	topics := &bus.TopicPermissions{Subscribe: []string{"cmd.all.>", "cmd.{handle}.>"}, Publish: []string{"status.{handle}.>"}}
	w.BulkLoad(func(put team.Put) {
		for i := range hosts {
			p := team.NewPerson(b, fmt.Sprintf("web-%d", i))
			hosts[i] = p
			put(stream.Users, p.Key().Hex(), record.User{
				V: record.UserVersion, Key: p.Key(), Handle: bus.Handle(p.Name), Role: bus.Member, Status: bus.Active,
				CreatedAt: now, Machine: true,
			})
			put(stream.Members, "fleet."+p.Key().Hex(), record.Membership{
				V: record.MembershipVersion, Room: "fleet", User: p.Key(), Role: bus.Writer, Status: bus.Present,
				AddedAt: now, Topics: topics,
			})
		}
	})
	w.CurrentView()
	w.AddUser("last") // returns when every service has the records before it
	for _, p := range hosts {
		room := w.OpenRoom(b, p, "fleet")
		_, err := room.SubscribeRequests(b.Context(), sdk.ResponderOptions{Topic: "cmd.>"}, func(m sdk.Message) {
			_ = room.Reply(b.Context(), m, []byte("pong")) // a failure shows as a missing response
		})
		must(b, err)
	}
	return hosts
}

// startBareFleet starts three servers without services, which have one line of permissions for each host, and lets each
// host respond with its name.
func startBareFleet(b *testing.B, operator *team.Person, hosts []*team.Person) *cluster.Cluster {
	users := fmt.Sprintf("{ nkey: %s }\n", operator.Key().NKey())
	for _, p := range hosts {
		users += fmt.Sprintf("{ nkey: %s, permissions: { subscribe: [\"cmd.all.>\", \"cmd.%s.>\"], "+
			"publish: [\"status.%[2]s.>\"], allow_responses: true } }\n", p.Key().NKey(), p.Name)
	}
	c := cluster.Start(b, cluster.Options{Edit: func(l *cluster.Layout) error {
		for i := range l.Ports {
			file := filepath.Join(l.Etc(i+1), "nats", "conf.d", "accounts.conf")
			text, err := os.ReadFile(file)
			if err == nil {
				text, err = withStaticUsers(text, nil)
			}
			if err != nil {
				return err
			}
			at := bytes.LastIndex(text, []byte("users: [\n")) + len("users: [\n") // of account BUS
			if err := os.WriteFile(file, slices.Concat(text[:at], []byte(users), text[at:]), 0o600); err != nil {
				return err
			}
		}
		return nil
	}})
	for i, p := range hosts {
		nc, err := c.Dial(1+i%3, p.Options(c.CA())...)
		must(b, err)
		b.Cleanup(nc.Close)
		for _, subject := range []string{"cmd.all.>", "cmd." + p.Name + ".>"} {
			_, err = nc.Subscribe(subject, func(m *nats.Msg) { _ = m.Respond([]byte(p.Name + ": pong")) })
			must(b, err)
		}
	}
	return c
}
