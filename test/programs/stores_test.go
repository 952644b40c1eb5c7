package programs

import (
	"bytes"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// The nats CLI with an nkey and nats.js with a token share buckets and objects, through different nodes.
func TestStores(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	script := nodeScript(t, "stores/stores.cjs")
	cluster.NatsCLI(t) // compiled before a cluster waits for it
	a := startAccount(t)
	cli := natsCLI(t, a.nkeyLogin(1))
	photo, photoFile := randomFile(t, 300_000) // three chunks
	cli.run("kv", "add", "settings", "--replicas", "3")
	cli.run("kv", "put", "settings", "colour", "green")
	cli.run("object", "add", "uploads", "--replicas", "3")
	cli.run("object", "put", "uploads", photoFile, "--name", "photo", "--no-progress")
	a.waitForReplicas("OBJ_uploads")

	var seen struct{ Watched, SecondCreate string }
	a.must(json.Unmarshal([]byte(script.with(a.tokenLogin(2)...).run()), &seen))
	if seen.Watched != "green" || !strings.Contains(seen.SecondCreate, "wrong last sequence") {
		t.Errorf("nats.js has seen %+v, want the value green and a refused second create", seen)
	}

	a.waitForReplicas("KV_locks")
	cli.want("green", "kv", "get", "locks", "leader", "--raw")
	a.waitForReplicas("OBJ_results")
	slices.Reverse(photo)
	wantObject(cli, "results", "reversed", photo)
}

// waitForReplicas waits until every node has all messages of a stream. Any replica may answer a read of a bucket, so a read
// before that could miss the last write.
func (a *account) waitForReplicas(stream string) {
	a.t.Helper()
	js := a.jetStream()
	cluster.WaitFor(a.t, waitTimeout, "the replicas of "+stream, func() error {
		s, err := js.Stream(a.t.Context(), stream)
		if err != nil {
			return err
		}
		for _, node := range a.Nodes() {
			if err := a.checkReplica(node, s.CachedInfo()); err != nil {
				return err
			}
		}
		return nil
	})
}

func (a *account) checkReplica(node int, leader *jetstream.StreamInfo) error {
	body, err := a.Monitor(a.t.Context(), node, "/jsz?streams=true&acc="+accountName.NATSAccount())
	if err != nil {
		return err
	}
	var jsz struct {
		Accounts []struct {
			Streams []struct {
				Name  string
				State jetstream.StreamState
			} `json:"stream_detail"`
		} `json:"account_details"`
	}
	if err := json.Unmarshal(body, &jsz); err != nil {
		return err
	}
	for _, details := range jsz.Accounts {
		for _, s := range details.Streams {
			if s.Name == leader.Config.Name && s.State.LastSeq == leader.State.LastSeq {
				return nil
			}
		}
	}
	return errors.New(a.Node(node) + " is behind")
}

func randomFile(t *testing.T, size int) (content []byte, file string) {
	t.Helper()
	content = make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(content) // never fails
	file = filepath.Join(t.TempDir(), "random")
	if err := os.WriteFile(file, content, 0o600); err != nil {
		t.Fatal(err)
	}
	return content, file
}

func wantObject(cli program, store, name string, want []byte) {
	cli.t.Helper()
	file := filepath.Join(cli.t.TempDir(), name)
	cli.run("object", "get", store, name, "--output", file, "--no-progress")
	got, err := os.ReadFile(file)
	if err != nil || !bytes.Equal(got, want) {
		cli.t.Errorf("the object %s has %d bytes that are not the expected %d: %v", name, len(got), len(want), err)
	}
}
