package accounts

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// smallBlocksMaxBytes makes nats-server store about 30 of the numbered messages in each file.
const smallBlocksMaxBytes = 120_000

func numberedMessage(n int) []byte { return fmt.Appendf(nil, "number-%d-%01000d", n, 0) }

// fillNumbered creates a stream with 100 messages, each on a subject of its own.
func fillNumbered(t *testing.T, js jetstream.JetStream, config jetstream.StreamConfig) jetstream.Stream {
	t.Helper()
	config.MaxBytes = smallBlocksMaxBytes
	made := fillStream(t, js, config, 0)
	for n := 1; n <= 100; n++ {
		_, err := js.Publish(t.Context(), fmt.Sprint(config.Name, ".", n), numberedMessage(n))
		noError(t, err)
	}
	return made
}

// A blockEdit returns what is left of a file in which a message begins at the given offset; nil deletes the file.
type blockEdit func(block []byte, at int) []byte

func flipBitInBlock(block []byte, at int) []byte { block[at+20] ^= 1; return block }
func cutBlock(block []byte, at int) []byte       { return block[:at] }
func deleteBlock([]byte, int) []byte             { return nil }

// startWithoutStoreCheck starts a node on which nothing looks for damage. The check is a command of the membership service's program,
// and starts with nats-server.
func (s *backupSite) startWithoutStoreCheck(t *testing.T, node int) {
	t.Helper()
	c := s.In(t)
	c.StartNode(node, cluster.Authcallout, cluster.Membership)
	c.SetBinary(node, cluster.Membership, "/bin/false")
	c.StartNode(node, cluster.NATS)
	c.SetBinary(node, cluster.Membership, filepath.Join(s.Bin, "unibus-membership"))
	c.WaitHealthy(2 * time.Minute)
}

// damageMessage edits the file of a stopped node that has the numbered message.
func (s *backupSite) damageMessage(t *testing.T, node int, name string, number int, edit blockEdit) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(s.StoreDir(node), "jetstream", "APP_shop", "streams", name, "msgs", "*.blk"))
	noError(t, err)
	for _, file := range files {
		block, err := os.ReadFile(file)
		noError(t, err)
		at := bytes.Index(block, numberedMessage(number))
		if at < 0 {
			continue
		}
		if block = edit(block, at); block == nil {
			noError(t, os.Remove(file))
		} else {
			noError(t, os.WriteFile(file, block, 0o600))
		}
		return
	}
	t.Fatalf("n%d has no message %d of %s in %q", node, number, name, files)
}

// makeLeader returns when the node leads the stream, and the others follow.
func makeLeader(t *testing.T, js jetstream.JetStream, name string, node int) {
	t.Helper()
	want := fmt.Sprint("n", node)
	cluster.WaitReady(t, 2*time.Minute, want+" to lead "+name, func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		s, err := js.Stream(ctx, name)
		if err != nil {
			return err
		}
		now := s.CachedInfo().Cluster
		isBehind := func(p *jetstream.PeerInfo) bool { return !p.Current || p.Lag > 0 }
		if now.Leader == "" || slices.ContainsFunc(now.Replicas, isBehind) {
			return fmt.Errorf("%+v", now)
		}
		if now.Leader == want {
			return nil
		}
		_, err = js.Conn().RequestWithContext(ctx, "$JS.API.STREAM.LEADER.STEPDOWN."+name, fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, want))
		return fmt.Errorf("%s leads: %w", now.Leader, err)
	})
}

// fillSingleOn creates a stream with one replica on the node, and returns its name.
func fillSingleOn(t *testing.T, js jetstream.JetStream, node int) string {
	t.Helper()
	var misplaced []string
	for { // the servers spread streams over the nodes
		name := fmt.Sprint("SINGLE", len(misplaced))
		if nodeOfStream(t, fillNumbered(t, js, jetstream.StreamConfig{Name: name})) != node {
			misplaced = append(misplaced, name)
			continue
		}

		for _, other := range misplaced { // a backup would wait for the store checks of their nodes
			noError(t, js.DeleteStream(t.Context(), other))
		}
		return name
	}
}

// A backup takes a stream from another replica if its leader has lost messages, and names that node. If no replica can be trusted to
// have them, it exits with 3, and --keep leaves the last complete backup.
func TestBackupBesideDamage(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	s := startBackupSite(t, "shop streams=40")
	shop := s.enter(t, 1, "shop")
	bucket := jetstream.StreamConfig{MaxMsgsPerSubject: 1}
	onLeader := []struct {
		name   string
		config jetstream.StreamConfig
		number int
		edit   blockEdit
	}{
		{"FLIPPED", jetstream.StreamConfig{}, 50, flipBitInBlock},
		{"CUT", jetstream.StreamConfig{}, 50, cutBlock},
		{"CUT_END", jetstream.StreamConfig{}, 96, cutBlock},
		{"DELETED", jetstream.StreamConfig{}, 50, deleteBlock},
		{"FIRST_DELETED", jetstream.StreamConfig{}, 1, deleteBlock},
		{"JOBS", jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy}, 50, deleteBlock},
		{"BUCKET", bucket, 50, cutBlock},
		{"BUSY_FLIPPED", bucket, 50, flipBitInBlock},
		{"BUSY_DELETED", bucket, 50, deleteBlock},
	}
	for _, c := range onLeader {
		c.config.Name, c.config.Replicas = c.name, 3
		acknowledge(t, fillNumbered(t, shop, c.config), 0, 0)
		makeLeader(t, shop, c.name, 1)
	}
	for _, name := range []string{"FOLLOWER", "SPREAD"} {
		fillNumbered(t, shop, jetstream.StreamConfig{Name: name, Replicas: 3})
		makeLeader(t, shop, name, 1)
	}
	s.Term(3)
	for _, c := range onLeader {
		s.damageMessage(t, 3, c.name, c.number, c.edit)
	}
	s.damageMessage(t, 3, "FOLLOWER", 50, deleteBlock)
	s.startWithoutStoreCheck(t, 3)
	// The membership service also compares the replicas, and would move the leaders away before the backup reads them.
	s.Term(3, cluster.Membership)
	for _, c := range onLeader {
		makeLeader(t, shop, c.name, 3)
	}
	makeLeader(t, shop, "FOLLOWER", 1)

	writing, stop := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	for _, name := range []string{"BUSY_FLIPPED", "BUSY_DELETED"} {
		writers.Go(func() {
			for writing.Err() == nil {
				ctx, cancel := context.WithTimeout(writing, time.Second)
				_, _ = shop.Publish(ctx, name+".100", nil)
				cancel()
			}
		})
	}
	r := s.runNightly(t)
	stop()
	writers.Wait()
	wantOutput(t, r, 0)
	complete := s.nightlyBackups(t)[0]
	verified := s.want(t, 0, s.read("verify", complete, s.signer(t)...), "stream FOLLOWER: 100 messages")
	for _, c := range onLeader {
		// A bucket's copy also has the values that came meanwhile, so it is counted after a restore.
		if !strings.HasPrefix(c.name, "BUSY") {
			wantOutput(t, verified, 0, "stream "+c.name+": 100 messages")
		}
		wantOutput(t, r, 0, "WARNING: the replicas differ in stream shop/"+c.name+": n3 ")
	}
	for _, name := range []string{"BUSY_FLIPPED", "BUSY_DELETED"} {
		s.want(t, 0, s.restore(complete, append(s.signer(t), "--account", "shop", "--stream", name, "--as", name+"_COPY")...))
		copied, err := shop.Stream(t.Context(), name+"_COPY")
		noError(t, err)
		if keys := copied.CachedInfo().State.NumSubjects; keys != 100 {
			t.Errorf("%s has %d keys in the backup, want 100", name, keys)
		}
	}
	if strings.Contains(r.Stderr, "FOLLOWER") {
		t.Errorf("a damaged follower has disturbed the backup:\n%s", r.Stderr)
	}

	single := fillSingleOn(t, shop, 3) // not earlier, because a complete backup of it needs n3's store check
	s.StartNode(3, cluster.Membership)
	for _, node := range []int{2, 3} {
		s.Term(node)
		s.damageMessage(t, node, "SPREAD", 50, deleteBlock)
		if node == 3 {
			s.damageMessage(t, node, single, 50, flipBitInBlock)
		}
		s.startWithoutStoreCheck(t, node)
	}
	s.Term(3, cluster.Membership)
	for _, c := range onLeader {
		noError(t, shop.DeleteStream(t.Context(), c.name))
	}
	makeLeader(t, shop, "FOLLOWER", 1)
	makeLeader(t, shop, "SPREAD", 3)
	lacks := []string{
		"not in the backup: some messages of stream " + single + " of account shop: n3 cannot read 1 of the messages that it counts",
		"not in the backup: some messages of stream SPREAD of account shop: n1 holds messages that n3 and n2 lack",
	}
	for range 2 {
		wantOutput(t, s.runNightly(t), 3, lacks...)
	}
	left := s.nightlyBackups(t)
	if len(left) != 2 || left[0] != complete || !strings.HasSuffix(left[1], ".incomplete.backup") {
		t.Fatalf("--keep 1 has left %q, want %s and one that is incomplete", left, complete)
	}
	s.want(t, 0, s.read("verify", left[1], s.signer(t)...), append(lacks, "stream "+single+": 99 messages")...)
}

// nightlyBackups returns the files of runNightly, oldest first.
func (s *backupSite) nightlyBackups(t *testing.T) []string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(s.dir, "nightly", "*.backup"))
	noError(t, err)
	for i, file := range files {
		files[i] = filepath.Join("nightly", filepath.Base(file))
	}
	return files
}
