package accounts

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
)

// damageSite is a cluster with the account shop, whose nodes may restart their servers. It remembers what each stream must hold.
type damageSite struct {
	shopWorld
	js       jetstream.JetStream
	content  map[string]map[uint64][]byte // by stream and sequence number
	restarts map[int]int                  // how often each node has restarted its server
}

// damageKinds are the streams that are damaged. Their limit gives them blocks of 32 kB.
var damageKinds = map[string]jetstream.StreamConfig{
	"limits":     {},
	"queue":      {Retention: jetstream.WorkQueuePolicy},
	"interest":   {Retention: jetstream.InterestPolicy},
	"bucket":     {MaxMsgsPerSubject: 1, AllowRollup: true, AllowDirect: true, Discard: jetstream.DiscardNew},
	"compressed": {Compression: jetstream.S2Compression},
}

// storedMessages is the number of messages that fill four blocks.
const storedMessages = 100

func startDamageSite(t *testing.T, o cluster.Options) *damageSite {
	t.Helper()
	touch, err := exec.LookPath("touch") // leaves the file "stop" in the service's directory
	noError(t, err)
	s := &damageSite{content: map[string]map[uint64][]byte{}, restarts: map[int]int{}}
	o.Long = true
	o.Env = map[cluster.Service]map[string]string{cluster.Membership: {"UNIBUS_STOP_SERVER": touch}}
	s.shopWorld = startShop(t, "streams=60", o)
	s.js, err = jetstream.New(s.connectShop(1, nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(), nats.ReconnectWait(100*time.Millisecond)))
	noError(t, err)
	return s
}

// wait is cluster.WaitFor, and restarts the servers whose nodes ask for that, as their units do.
func (s *damageSite) wait(what string, cond func(context.Context) error) {
	s.t.Helper()
	eventually(s.t, what, func(ctx context.Context) error {
		s.restartAsAsked()
		return cond(ctx)
	})
}

func (s *damageSite) restartAsAsked() {
	for _, i := range s.Nodes() {
		if asksForRestart(s.Cluster, i) && s.Alive(i, cluster.NATS) {
			s.restarts[i]++
			restartServer(s.t, s.Cluster, i)
		}
	}
}

// requestFile returns the file that node i leaves, with touch as its UNIBUS_STOP_SERVER, to have its server "stop" or "start".
func requestFile(c *cluster.Cluster, i int, verb string) string {
	return filepath.Join(filepath.Dir(c.LogFile(i, cluster.Membership)), verb)
}

func asksForRestart(c *cluster.Cluster, i int) bool {
	_, err := os.Stat(requestFile(c, i, "stop"))
	return err == nil
}

// restartServer carries out the request of node i.
func restartServer(t *testing.T, c *cluster.Cluster, i int) {
	t.Helper()
	c.Term(i, cluster.NATS)
	cluster.WaitFor(t, time.Minute, "the node to see its server stopped", func() error { return os.Remove(requestFile(c, i, "start")) })
	noError(t, os.Remove(requestFile(c, i, "stop")))
	c.StartNode(i, cluster.NATS)
}

// create makes a stream of a kind with storedMessages messages of 1 kB, and a consumer "all" that has not read any. A bucket has
// overwritten some of its keys.
func (s *damageSite) create(name, kind string, replicas int) {
	s.t.Helper()
	config := damageKinds[kind]
	config.Name, config.Subjects, config.Replicas, config.MaxBytes = name, []string{name + ".>"}, replicas, 120_000
	s.wait("stream "+name, func(ctx context.Context) error {
		stream, err := s.js.CreateStream(ctx, config)
		if err == nil {
			_, err = stream.CreateOrUpdateConsumer(ctx, jetstream.ConsumerConfig{Durable: "all"})
		}
		return err
	})
	content := map[uint64][]byte{}
	for n := uint64(1); n <= storedMessages; n++ {
		key := n
		if kind == "bucket" && n > 90 {
			key = (n - 90) * 9
			delete(content, key)
		}
		content[n] = make([]byte, 1000)
		_, _ = rand.Read(content[n])
		noError(s.t, cluster.Poll(s.t.Context(), func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
			defer cancel()
			_, err := s.js.Publish(ctx, fmt.Sprint(name, ".", key), content[n], jetstream.WithMsgID(fmt.Sprint(n)))
			return err
		}))
	}
	s.content[name] = content
}

func (s *damageSite) streams() []string { return slices.Sorted(maps.Keys(s.content)) }

func (s *damageSite) streamDir(node int, name string) string {
	return filepath.Join(s.StoreDir(node), "jetstream", "APP_shop", "streams", name)
}

// raftDir returns the directory of the Raft group of a stream, or of its consumer.
func (s *damageSite) raftDir(node int, name, consumer string) string {
	s.t.Helper()
	files, err := filepath.Glob(filepath.Join(s.StoreDir(node), "jetstream", "SYS", "_js_", "*", "meta.inf"))
	noError(s.t, err)
	for _, file := range files {
		var group struct {
			Metadata struct{ Account, Stream, Consumer string }
		}
		data, _ := os.ReadFile(file)
		_ = json.Unmarshal(data, &group)
		if m := group.Metadata; m.Account == "APP_shop" && m.Stream == name && m.Consumer == consumer {
			return filepath.Dir(file)
		}
	}
	s.t.Fatalf("n%d has no Raft group of %s %s", node, name, consumer)
	return ""
}

// editFile changes a file in place. A silent edit leaves its time as it was, as a failing disk does.
func (s *damageSite) editFile(path string, isSilent bool, change func([]byte) []byte) {
	s.t.Helper()
	info, err := os.Stat(path)
	noError(s.t, err)
	data, err := os.ReadFile(path)
	noError(s.t, err)
	noError(s.t, os.WriteFile(path, change(data), 0o600))
	if isSilent {
		noError(s.t, os.Chtimes(path, info.ModTime(), info.ModTime()))
	}
}

func withFlippedBit(data []byte) []byte {
	data[len(data)/2] ^= 1
	return data
}

// damage does one thing to the files of a node's replica.
func (s *damageSite) damage(node int, name, how string) {
	s.t.Helper()
	block := func(n int) string { return filepath.Join(s.streamDir(node, name), "msgs", fmt.Sprint(n, ".blk")) }
	half := func(data []byte) []byte { return data[:len(data)/2] }
	switch how {
	case "rot":
		s.editFile(block(2), true, withFlippedBit)
	case "flip":
		s.editFile(block(2), false, withFlippedBit)
	case "cut":
		s.editFile(block(2), false, half)
	case "cutend":
		s.editFile(block(4), false, half)
	case "gone":
		noError(s.t, os.Remove(block(2)))
	case "goneend":
		noError(s.t, os.Remove(block(4)))
	case "snapshot":
		files, err := filepath.Glob(filepath.Join(s.raftDir(node, name, ""), "snapshots", "snap.*"))
		if err != nil || len(files) != 1 {
			s.t.Fatalf("snapshots of %s: %v, %v", name, files, err)
		}
		s.editFile(files[0], true, withFlippedBit)
	default:
		s.t.Fatalf("no damage %q", how)
	}
}

// notices returns the state of each notice of a node, by stream of shop.
func (s *damageSite) notices(node int) map[string]string {
	var report struct {
		Notices []struct{ Stream, State string }
	}
	data, _ := os.ReadFile(s.StoreReport(node))
	_ = json.Unmarshal(data, &report)
	states := map[string]string{}
	for _, n := range report.Notices {
		states[strings.TrimPrefix(n.Stream, "shop/")] = n.State
	}
	return states
}

func (s *damageSite) waitForNotices(node int, want map[string]string) {
	s.t.Helper()
	s.wait(fmt.Sprintf("the notices of n%d", node), func(context.Context) error {
		if got := s.notices(node); !maps.Equal(got, want) {
			return fmt.Errorf("%v, want %v", got, want)
		}
		return nil
	})
}

// waitChecked waits until a node's check has made a whole pass over all that is stored now.
func (s *damageSite) waitChecked(node int) {
	s.t.Helper()
	for range 3 { // the first pass may have begun earlier, and the second may skip accounts that are not due
		since := time.Now()
		s.wait("the check of the store", func(context.Context) error {
			info, err := os.Stat(s.StoreReport(node))
			if err == nil && info.ModTime().Before(since) {
				err = errors.New("its report is older")
			}
			return err
		})
	}
}

func (s *damageSite) waitHealthy() {
	s.t.Helper()
	s.wait("all nodes to be healthy", func(ctx context.Context) error {
		return errors.Join(s.Ready(ctx, 1), s.Ready(ctx, 2), s.Ready(ctx, 3))
	})
}

// warnings returns the warnings about shop that status shows, each as "NODE: WHAT -> NEXT".
func (s *damageSite) warnings() (lines []string, err error) {
	var status struct {
		Cluster *struct {
			Nodes []struct {
				Node     string
				Warnings []struct{ What, Next string }
			}
		}
	}
	if r := s.CLI("status", "--json"); json.Unmarshal([]byte(r.Stdout), &status) != nil || status.Cluster == nil {
		return nil, fmt.Errorf("status: %+v", r)
	}
	for _, n := range status.Cluster.Nodes {
		for _, w := range n.Warnings {
			if strings.Contains(w.What, "shop/") {
				lines = append(lines, fmt.Sprintf("%s: %s -> %s", n.Node, w.What, w.Next))
			}
		}
	}
	return lines, nil
}

// waitForWarning waits until a warning has all these words.
func (s *damageSite) waitForWarning(words ...string) {
	s.t.Helper()
	s.wait(fmt.Sprintf("a warning with %q", words), func(ctx context.Context) error {
		cluster.Wait(ctx, time.Second) // the API limits the rate of requests
		lines, err := s.warnings()
		hasAll := func(line string) bool { return hasOutput(cluster.Result{Stdout: line}, 0, words) }
		if err == nil && !slices.ContainsFunc(lines, hasAll) {
			err = fmt.Errorf("%q", lines)
		}
		return err
	})
}

func (s *damageSite) waitForNoWarning() {
	s.t.Helper()
	s.wait("the warnings to end", func(ctx context.Context) error {
		cluster.Wait(ctx, time.Second)
		lines, err := s.warnings()
		if err == nil && len(lines) > 0 {
			err = fmt.Errorf("%q", lines)
		}
		return err
	})
}

func (s *damageSite) storeCommand(node int, verb, name string) error {
	cmd, err := s.StoreCommand(node, verb, "shop/"+name)
	noError(s.t, err)
	return cmd.Run()
}

// clearNotices ends the notices of a node, as cluster refill --stream does when the replicas are equal.
func (s *damageSite) clearNotices(node int) {
	s.t.Helper()
	for name := range s.notices(node) {
		noError(s.t, s.storeCommand(node, "clear", name))
	}
	s.waitForNotices(node, map[string]string{})
}

func (s *damageSite) leaderOf(name string) (node int) {
	s.t.Helper()
	s.wait("a leader of "+name, func(ctx context.Context) error {
		stream, err := s.js.Stream(ctx, name)
		if err == nil && stream.CachedInfo().Cluster.Leader == "" {
			err = errors.New("it has none")
		}
		if err == nil {
			node = nodeNumber(stream.CachedInfo().Cluster.Leader)
		}
		return err
	})
	return node
}

// lacks returns the messages of a stream that its leader does not have, or has with another content.
func (s *damageSite) lacks(name string) (seqs []uint64) {
	s.t.Helper()
	for _, seq := range slices.Sorted(maps.Keys(s.content[name])) {
		var response struct {
			Message struct{ Data []byte }
			Error   struct{ Code int }
		}
		noError(s.t, cluster.Poll(s.t.Context(), func(context.Context) error {
			m, err := s.js.Conn().Request("$JS.API.STREAM.MSG.GET."+name, fmt.Appendf(nil, `{"seq":%d}`, seq), 5*time.Second)
			if err == nil {
				response.Error.Code = 0
				err = json.Unmarshal(m.Data, &response)
			}
			if err == nil && response.Error.Code == 503 {
				err = errors.New("no leader")
			}
			return err
		}))
		if !bytes.Equal(response.Message.Data, s.content[name][seq]) {
			seqs = append(seqs, seq)
		}
	}
	return seqs
}

// wantWholeOn elects a node for each stream, and fails the test unless it has all messages.
func (s *damageSite) wantWholeOn(node int, names ...string) {
	s.t.Helper()
	for _, name := range names {
		moveLeader(s.t, s.js, name, s.Node(node))
		if lacked := s.lacks(name); len(lacked) > 0 {
			s.t.Errorf("%s: confirmed messages are lost on n%d: %v", name, node, lacked)
		}
	}
}

// take fetches and acknowledges messages of a consumer until it has got the one with sequence number last, and returns all that it got.
func (s *damageSite) take(name, consumer string, last uint64) (seqs []uint64) {
	s.t.Helper()
	s.wait(fmt.Sprintf("message %d of %s from %s", last, name, consumer), func(ctx context.Context) error {
		c, err := s.js.Consumer(ctx, name, consumer)
		for err == nil && !slices.Contains(seqs, last) {
			var m jetstream.Msg
			if m, err = c.Next(jetstream.FetchMaxWait(2 * time.Second)); err == nil {
				meta, _ := m.Metadata()
				seqs = append(seqs, meta.Sequence.Stream)
				err = m.DoubleAck(ctx)
			}
		}
		return err
	})
	return seqs
}

// replaceDisk gives a node an empty store.
func (s *damageSite) replaceDisk(node int) {
	s.t.Helper()
	s.Term(node)
	noError(s.t, os.RemoveAll(filepath.Join(s.StoreDir(node), "jetstream")))
	s.StartNode(node)
	s.waitHealthy()
}
