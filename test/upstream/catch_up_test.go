package upstream

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// The catch-up run relies on two things. Its route permissions let the metadata through, but no stream's messages. And although the
// streams then raise their Raft terms, that causes no election if their term files are put back.
func TestRoutePermissionsPassOnlyMetadata(t *testing.T) {
	tier.Long(t, tier.Timed)
	t.Parallel()
	c := startReportCluster(t)
	var streams []string
	for n := range 40 { // each has a random election timeout
		streams = append(streams, fmt.Sprint("S", n))
		raisedLimit.before(c, streams[n])
		c.countMessages(streams[n], 0)
	}

	c.stop(2)
	for _, stream := range streams {
		raisedLimit.after(c, stream)
		c.publish(stream, 1, published, nil)
	}
	var elections atomic.Int64
	_, err := c.client.Conn().Subscribe("$JS.EVENT.ADVISORY.STREAM.LEADER_ELECTED.>", func(*nats.Msg) { elections.Add(1) })
	if err != nil {
		t.Fatal(err)
	}

	// Run s2 with the permissions that unibus generates, until all its streams have begun an election.
	saved := c.readTerms(2)
	generated, generatedErr := os.ReadFile("../../deploy/nats/catch-up.conf")
	usual, usualErr := os.ReadFile(c.config(2))
	if err := errors.Join(generatedErr, usualErr); err != nil {
		t.Fatal(err)
	}
	permissions := regexp.MustCompile(`(?s)\n  permissions \{.*?\n  \}`).Find(generated)
	c.append(t, 2, fmt.Sprintf("cluster { name: c, listen: %q, routes: [%q, %q]%s\n}\n",
		c.address(12), "nats://"+c.address(10), "nats://"+c.address(11), permissions))
	c.restart(2)
	c.js(2).Conn().Close()
	cluster.WaitFor(t, time.Minute, "raised terms", func() error {
		for path, term := range c.readTerms(2) {
			if term == saved[path] {
				return fmt.Errorf("%s is unchanged", path)
			}
		}
		return nil
	})

	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if state, err := c.readReplica(ctx, 2, streams[len(streams)-1]); err != nil || state.maxMsgs != 1000 || state.LastSeq != 0 {
		t.Errorf("s2 should have the new limit and no messages: %+v, %v", state, err)
	}
	c.stop(2)

	for path, term := range saved {
		if err := os.WriteFile(path, []byte(term), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	c.configure(t, 2, string(usual))
	c.restart(2)
	for _, stream := range streams {
		if counts := c.countMessages(stream, published); counts[2] != published {
			t.Errorf("the replicas of %s have %v messages", stream, counts)
		}
	}
	if n := elections.Load(); n > 0 {
		t.Errorf("the run has caused %d elections", n)
	}
}

// readTerms returns the contents of the term files of a server's streams, by path.
func (c reportCluster) readTerms(server int) map[string]string {
	c.t.Helper()
	paths, err := filepath.Glob(filepath.Join(c.store(server), "jetstream", "*", "_js_", "S-*", "tav.idx"))
	if err != nil || len(paths) == 0 {
		c.t.Fatalf("no term files: %v", err)
	}

	terms := map[string]string{}
	for _, path := range paths {
		term, err := os.ReadFile(path)
		if err != nil {
			c.t.Fatal(err)
		}
		terms[path] = string(term)
	}
	return terms
}
