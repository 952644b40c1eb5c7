package accounts

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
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
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// outage is a restart of some nodes.
type outage struct {
	nodes  int
	isKill bool
}

// Programs create, change, purge, scale, restore and delete streams and consumers of every kind, while nodes restart and are killed.
// No disk is damaged. So no replica is set aside, no node restarts its server without need, no warning stays, and 20 backups meanwhile
// are complete.
//
// The seed doesn't fix the timing, so each run explores something new. Add what it finds to TestFixedChangesCauseNoFalseAlarm.
func TestProgramsCauseNoFalseAlarm(t *testing.T) {
	tier.Long(t, tier.Rotation)
	t.Parallel()
	s := startChurnSite(t, tier.Seed(t))
	stop := s.startPrograms()
	outages := []outage{{1, false}, {1, false}, {1, true}, {1, true}, {2, true}, {3, false}, {3, true}, {3, true}}
	s.backUp()
	for _, at := range s.random.Perm(len(outages)) {
		s.backUp()
		s.restart(outages[at])
		s.backUp()
	}
	s.restoreFromBackup()
	s.areOutagesOver.Store(true)
	cluster.Hold(t, 30*time.Second, "no verdict", s.findVerdict)
	stop()

	s.waitWithoutWarning()
	s.restart(outage{nodes: 3}) // a start reads the files that the programs have left
	s.waitWithoutWarning()
	cluster.Hold(t, 45*time.Second, "no alarm", func() error { return errors.Join(s.findVerdict(), s.findWarning()) })
	s.want(t, 0, []string{"cluster", "gate"})
	if s.backups != 20 {
		t.Errorf("%d backups, want 20", s.backups)
	}
}

// churnSite has the account shop, whose programs choose any number of replicas, and depot, where every stream and consumer has three.
type churnSite struct {
	*backupSite
	t       *testing.T
	random  *rand.Rand
	api     *sdk.Client
	backups int

	areOutagesOver atomic.Bool
}

func startChurnSite(t *testing.T, seed uint64) *churnSite {
	t.Helper()
	touch, err := exec.LookPath("touch")
	noError(t, err)
	w := startWorld(t, cluster.Options{
		Accounts: []string{"shop disk=3GB streams=40", "depot disk=3GB streams=40"}, Long: true,
		Env: map[cluster.Service]map[string]string{cluster.Membership: {"UNIBUS_STOP_SERVER": touch}}, // leaves a file for findVerdict
	})
	site := &backupSite{World: w, dir: t.TempDir(), bot: w.AddUser("bot")}
	site.key = filepath.Join(site.dir, "backup.key")
	mustRun(t, w, "backup", "key", "--out", site.key)
	mustRun(t, w, "account", "grant", "shop", "bot")
	mustRun(t, w, "account", "grant", "depot", "bot")
	w.AddRoom("ops", w.Admin, bus.RoomOptions{Durable: true}) // programs use the name of its stream too
	s := &churnSite{backupSite: site, t: t, random: rand.New(rand.NewPCG(seed, 0)), api: w.SDK(t, w.Admin)}
	t.Cleanup(s.keepEvidence)
	return s
}

func (s *churnSite) keepEvidence() {
	if !s.t.Failed() {
		return
	}
	dir, err := os.MkdirTemp("", "unibus-"+s.t.Name()+"-")
	if err == nil {
		err = exec.Command("cp", "-a", s.Dir+"/.", dir).Run()
	}
	s.t.Logf("the stores and logs are kept in %s (error: %v)", dir, err)
}

// connect returns a connection that outlasts restarts.
func (s *churnSite) connect(account string) jetstream.JetStream {
	s.t.Helper()
	var nc *nats.Conn
	cluster.WaitReady(s.t, time.Minute, "a login to "+account, func() (err error) {
		nc, err = nats.Connect(s.URLs(s.NATSURL), nats.Nkey(s.bot.Key().NKey(), s.bot.Sign), nats.Token("APP_"+account), nats.RootCAs(s.CA()),
			nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(), nats.ReconnectBufSize(-1),
			nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
		return err
	})
	s.t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	noError(s.t, err)
	return js
}

// newPrograms shares the kinds and the names out among the two programs of an account.
func (s *churnSite) newPrograms(account string) (programs []*churnProgram) {
	kinds, names := churnKinds(), slices.Clone(oddNames)
	s.random.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	js := s.connect(account)
	for n := range 2 {
		p := &churnProgram{
			js: js, random: rand.New(rand.NewPCG(s.random.Uint64(), 0)), scales: account == "shop",
			names: names[n*len(names)/2 : (n+1)*len(names)/2], done: map[string]int{}, refused: map[string]error{},
			areOutagesOver: &s.areOutagesOver, replicasOf: s.replicasInShop,
		}
		for k := n; k < len(kinds); k += 2 {
			stream := &churnStream{js: js, random: p.random, kind: kinds[k], name: p.names[k/2], prefix: fmt.Sprint("kind", k), mayWatch: p.scales}
			p.streams = append(p.streams, stream)
			eventually(s.t, account+" to have "+stream.kind.name, func(ctx context.Context) error { return stream.create(ctx, 3, p.streams[0].name) })
			if stream.kind.name == "interest" { // it stores nothing without a consumer, and gets none during the outages
				eventually(s.t, "a consumer of the interest stream", func(ctx context.Context) error {
					_, err := js.CreateConsumer(ctx, stream.name, jetstream.ConsumerConfig{Durable: "worker", AckWait: time.Second})
					return err
				})
			}
		}
		programs = append(programs, p)
	}
	return programs
}

// startPrograms runs the programs until stop, which fails the test if one of their changes has never succeeded.
func (s *churnSite) startPrograms() (stop func()) {
	programs := slices.Concat(s.newPrograms("shop"), s.newPrograms("depot"))
	running, cancel := context.WithCancel(s.t.Context())
	var all sync.WaitGroup
	for _, p := range programs {
		all.Go(func() { p.run(running, s.t.Context()) })
	}
	s.t.Cleanup(all.Wait)
	return func() {
		s.t.Helper()
		cancel()
		all.Wait()
		done, refused := map[string]int{}, map[string]error{}
		for _, p := range programs {
			maps.Copy(refused, p.refused)
			for what, count := range p.done {
				done[what] += count
			}
			noError(s.t, p.deleteEmptiedStreams(s.t.Context()))
		}
		s.t.Logf("the programs have done: %v", done)
		for _, what := range slices.Sorted(maps.Keys(refused)) {
			if done[what] == 0 {
				s.t.Errorf("%q has never succeeded: %v", what, refused[what])
			}
		}
	}
}

// backUp lets the programs work for a moment, and makes a backup beside them, which must be complete.
func (s *churnSite) backUp(flags ...string) (file string) {
	s.t.Helper()
	cluster.Hold(s.t, 5*time.Second, "no verdict", s.findVerdict)
	s.backups++
	file = fmt.Sprint(s.backups, ".backup")
	began := time.Now()
	r := s.CLI(s.create(file, flags...)...)
	s.t.Logf("backup %d, at %s, took %s; warnings: %v", s.backups, began.Format(time.TimeOnly), time.Since(began).Round(time.Second), s.findWarning())
	if r.Code != 0 {
		s.t.Errorf("backup %d exits with %d:\n%s%s", s.backups, r.Code, r.Stdout, r.Stderr)
	}
	return file
}

// restart takes nodes down, and starts them again. While one node is stopped, a backup must be complete too, except for shop, whose
// streams and consumers may have their only replica there.
func (s *churnSite) restart(o outage) {
	s.t.Helper()
	nodes := s.random.Perm(3)[:o.nodes]
	for n := range nodes {
		nodes[n]++
	}
	s.t.Logf("at %s, nodes %v go down: %+v", time.Now().Format(time.TimeOnly), nodes, o)
	for _, i := range nodes {
		if o.isKill {
			s.Kill(i)
		} else {
			s.stopNodes(i)
		}
	}
	if o.nodes == 1 {
		s.waitServing(slices.DeleteFunc(s.Nodes(), func(i int) bool { return i == nodes[0] }))
		cluster.Hold(s.t, 8*time.Second, "no verdict", s.findVerdict) // the programs go on, so the node has to catch up
	}
	if o == (outage{nodes: 1}) {
		s.backUp("--skip-account", "shop")
	}
	for _, i := range nodes {
		s.StartNode(i)
	}
	s.waitServing(s.Nodes())
}

// stopNodes stops the services of each node cleanly, and then its server.
func (s *churnSite) stopNodes(nodes ...int) {
	s.t.Helper()
	for _, i := range nodes {
		s.Term(i, cluster.Membership, cluster.Authcallout)
		s.Term(i, cluster.NATS)
	}
}

// replicasInShop returns the state of each replica of a stream in shop, as its server reports it. It leaves out servers
// that don't respond.
func (s *churnSite) replicasInShop(ctx context.Context, name string) (replicas []sys.ReplicaState) {
	for _, i := range s.Nodes() {
		var jsz sys.Jsz
		body, err := s.Monitor(ctx, i, "/jsz?acc=APP_shop&streams=true")
		if err != nil || json.Unmarshal([]byte(body), &jsz) != nil {
			continue
		}
		for _, account := range jsz.Accounts {
			for _, stream := range account.Streams {
				if stream.Name == name {
					replicas = append(replicas, stream.Counts())
				}
			}
		}
	}
	return replicas
}

// hasStalledReplica reports whether node i warns of a replica in shop, and its server's own health check fails too. That
// is no false alarm: if a restored stream is scaled down to one replica and up again, it stalls until its server restarts.
func (s *churnSite) hasStalledReplica(i int) bool {
	warnings, _ := s.warnings() // without a report, there is no warning to confirm
	isStalled := func(f bus.NodeFault) bool {
		return f.Code == condition.ReplicaFails && strings.HasPrefix(f.What, s.Node(i)+":") && strings.Contains(f.What, " shop/")
	}
	return slices.ContainsFunc(warnings, isStalled) && s.NATSHealthy(s.t.Context(), i) != nil
}

// isStuck reports whether the server of node i, and its node, both say that a replica has never finished its start. That is no false
// alarm: it happens to a replica that was catching up when a majority of its nodes went down.
func (s *churnSite) isStuck(i int) bool {
	serverLog, _ := os.ReadFile(s.LogFile(i, cluster.NATS))
	sinceStart := serverLog[max(0, bytes.LastIndex(serverLog, []byte("Starting nats-server"))):]
	nodeLog, _ := os.ReadFile(s.LogFile(i, cluster.Membership))
	sinceServing := nodeLog[max(0, bytes.LastIndex(nodeLog, []byte("msg=serving"))):]
	return bytes.Contains(sinceStart, []byte("catchup aborted, no leader")) && bytes.Contains(sinceServing, []byte("has started without a leader"))
}

// waitServing waits for the services alone, because the health check of a server fails
// whenever a program is changing a stream.
func (s *churnSite) waitServing(nodes []int) {
	s.t.Helper()
	cluster.WaitReady(s.t, 2*time.Minute, fmt.Sprint("nodes ", nodes, " to serve"), func() error {
		if err := s.findVerdict(); err != nil {
			s.t.Fatalf("a false verdict: %v", err)
		}
		for _, i := range nodes {
			if err := errors.Join(s.CalloutReady(s.t.Context(), i), s.Healthy(s.t.Context(), i)); err != nil {
				return err
			}
		}
		return nil
	})
}

// restoreFromBackup deletes a stream, and has unibusctl bring it back.
func (s *churnSite) restoreFromBackup() {
	s.t.Helper()
	js := s.connect("shop")
	createStream(s.t, js, jetstream.StreamConfig{Name: "LOST", Replicas: 3, Compression: jetstream.S2Compression}, 20)
	file := s.backUp()
	noError(s.t, (&churnProgram{js: js}).deleteForSure(s.t.Context(), &churnStream{name: "LOST"}))
	s.want(s.t, 0, s.restore(file, "--account", "shop", "--stream", "LOST"))
	wantMessages(s.t, js, "LOST", 20)
}

// findVerdict returns an error if a node has ever found damage, or has asked for a restart of its server.
func (s *churnSite) findVerdict() error {
	for _, i := range s.Nodes() {
		var report struct{ Notices []json.RawMessage }
		text, _ := os.ReadFile(s.StoreReport(i)) // there is none at first
		if json.Unmarshal(text, &report) == nil && len(report.Notices) > 0 {
			return fmt.Errorf("%s reports %s", s.Node(i), text)
		}
		if asksForRestart(s.Cluster, i) {
			return fmt.Errorf("%s has asked to stop its server", s.Node(i))
		}
		for _, service := range []cluster.Service{cluster.StoreCheck, cluster.Membership} {
			log, _ := os.ReadFile(s.LogFile(i, service))
			for line := range strings.Lines(string(log)) {
				if strings.Contains(line, "damage") {
					return fmt.Errorf("%s has logged %s", s.Node(i), line)
				}
			}
		}
	}
	return nil
}

// warnings returns the faults and warnings that status would show. The text of each starts with the name of its node.
func (s *churnSite) warnings() (all []bus.NodeFault, err error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), 20*time.Second)
	defer cancel()

	report, err := s.api.Cluster(ctx)
	for _, n := range report.Nodes {
		for _, f := range slices.Concat(n.Faults, n.Warnings) {
			f.What = n.Node + ": " + f.What
			all = append(all, f)
		}
	}
	return all, err
}

// findWarning returns an error if status would show a fault or a warning.
func (s *churnSite) findWarning() error {
	warnings, err := s.warnings()
	for _, f := range warnings {
		err = errors.Join(err, errors.New(f.What))
	}
	return err
}

func (s *churnSite) waitWithoutWarning() {
	s.t.Helper()
	cluster.WaitFor(s.t, 2*time.Minute, "the warnings to end", func() error {
		for _, i := range s.Nodes() {
			if s.isStuck(i) || s.hasStalledReplica(i) { // both warnings advise a restart
				s.t.Logf("%s restarts, because of the warning: %v", s.Node(i), s.findWarning())
				s.Term(i)
				s.StartNode(i)
				s.waitServing(s.Nodes())
			}
		}
		return s.findWarning()
	})
}
