package accounts

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/fault"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// forgetfulSite is a cluster with interest streams, whose nodes a test makes forget their consumers. Each stream has a
// consumer "c", which has acknowledged the first of six messages.
type forgetfulSite struct {
	shortSite
	backlogs []string // the names of the streams
}

func startForgetfulSite(t *testing.T, streams int) forgetfulSite {
	t.Helper()
	s := forgetfulSite{shortSite: startShortSite(t, cluster.Options{})}
	for i := range streams {
		name := fmt.Sprint("S", i)
		s.backlogs = append(s.backlogs, name)
		createStream(t, s.js, jetstream.StreamConfig{Name: name, Replicas: 3, Retention: jetstream.InterestPolicy}, 0)
		s.putConsumer(name, jetstream.ConsumerConfig{Durable: "c"})
	}
	for _, i := range s.Nodes() { // a replica drops the messages that arrive before the consumer
		s.wait("the consumers", func(ctx context.Context) error { return s.runsAllConsumers(ctx, i) })
	}
	for _, name := range s.backlogs {
		createStream(t, s.js, jetstream.StreamConfig{Name: name, Replicas: 3, Retention: jetstream.InterestPolicy}, 6)
		s.take(name, "c", 1)
	}
	return s
}

// putConsumer creates a consumer, and returns the number of its leader's node.
func (s forgetfulSite) putConsumer(stream string, config jetstream.ConsumerConfig) (leader int) {
	s.t.Helper()
	retryBriefly(s.t, "a consumer of "+stream, func(ctx context.Context) error {
		consumer, err := s.js.CreateOrUpdateConsumer(ctx, stream, config)
		if err == nil {
			leader = nodeNumber(consumer.CachedInfo().Cluster.Leader)
		}
		return err
	})
	return leader
}

// countConsumers returns how many replicated consumers of the account a node runs.
func (s forgetfulSite) countConsumers(ctx context.Context, node int) (int, error) {
	_, body, err := cluster.Get(ctx, s.MonitorURL(node)+"/raftz?acc=APP_shop")
	return strings.Count(body, `"C-R3F-`), err
}

func (s forgetfulSite) runsAllConsumers(ctx context.Context, node int) error {
	count, err := s.countConsumers(ctx, node)
	if err == nil && count < len(s.backlogs) {
		return fmt.Errorf("n%d runs %d of %d consumers", node, count, len(s.backlogs))
	}
	return err
}

// offerMetadata asks the metadata leader once to hand over to a node.
func (s forgetfulSite) offerMetadata(ctx context.Context, node int) error {
	system := s.Sys()
	defer system.Close()

	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	_, err := system.RequestWithContext(ctx, "$JS.API.META.LEADER.STEPDOWN", fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, s.Node(node)))
	return err
}

func (s forgetfulSite) leadMetadataFrom(node int) {
	s.t.Helper()
	eventually(s.t, s.Node(node)+" to lead the metadata", func(ctx context.Context) error {
		leader, err := team.MetaLeader(ctx, s.Cluster)
		if err != nil || leader == node {
			return err
		}
		return errors.Join(fmt.Errorf("n%d leads", leader), s.offerMetadata(ctx, node))
	})
}

// forget makes a node's server forget all consumers, by stopping it during its replay. It leaves the server running
// without the node's services, so that nothing is repaired yet. n3 keeps its consumers.
func (s forgetfulSite) forget(node int) {
	s.t.Helper()
	js := s.programAt(3)
	server, err := s.Command(node, cluster.NATS)
	noError(s.t, err)
	s.leadMetadataFrom(3)
	s.Kill(node, cluster.Membership, cluster.Authcallout)

	// An attempt fails if the server has nothing new to save, or if the leader takes a snapshot while the server is down.
	for attempt := range 5 {
		name := fmt.Sprintf("LAST%d-%d", node, attempt)
		createStream(s.t, js, jetstream.StreamConfig{Name: name, Replicas: 3}, 1)
		s.counts("APP_shop", name)
		s.Kill(node, cluster.NATS)
		fault.StopDuringReplay(s.t, s.StoreDir(node), server)

		s.StartNode(node, cluster.NATS)
		s.counts("APP_shop", name)
		eventually(s.t, "the server's metadata to be current", func(ctx context.Context) error {
			status, body, err := cluster.Get(ctx, s.MonitorURL(node)+"/healthz?js-meta-only=true")
			if err == nil && status != 200 {
				return errors.New(body)
			}
			return err
		})
		if s.runsAllConsumers(s.t.Context(), node) != nil {
			return
		}
	}
	tier.GiveUp(s.t, "n%d has got its consumers back every time", node)
}

func (s forgetfulSite) startServices(nodes ...int) {
	s.t.Helper()
	for _, node := range nodes {
		s.StartNode(node, cluster.Authcallout, cluster.Membership)
	}
}

// reportsLoss returns nil if a node raises the critical condition, and keeps the other nodes from restarting.
func (s forgetfulSite) reportsLoss(ctx context.Context, node int) error {
	response, err := s.API(node, s.Admin).Send(ctx, team.Request{Method: "GET", Path: "/healthz"})
	if err != nil {
		return err
	}

	type condition struct {
		Code     bus.FaultCode
		Severity string
	}
	var health struct {
		Conditions []condition
		Doubts     struct{ Waits bool } `json:"empty_start"`
	}
	if err := json.Unmarshal(response.Body, &health); err != nil {
		return err
	}
	if !slices.Contains(health.Conditions, condition{"lacks_assignments", "critical"}) || !health.Doubts.Waits {
		return errors.New(string(response.Body))
	}
	return nil
}

// waitForRepair waits until every node has all consumers and messages, and the gate is open.
func (s forgetfulSite) waitForRepair() {
	s.t.Helper()
	for _, i := range s.Nodes() {
		s.waitLong(s.Node(i)+" to run all consumers", func(ctx context.Context) error { return s.runsAllConsumers(ctx, i) })
	}
	for _, i := range s.Nodes() {
		s.waitLong(s.Node(i)+" to have all messages", func(ctx context.Context) error {
			if complete, err := s.countBacklogs(ctx, i); err != nil || complete < len(s.backlogs) {
				return errors.Join(fmt.Errorf("%d of its replicas are complete", complete), err)
			}
			return nil
		})
	}
	s.passGate()
}

// waitLong is like wait, but allows for several restarts.
func (s forgetfulSite) waitLong(what string, cond func(context.Context) error) {
	s.t.Helper()
	cluster.WaitFor(s.t, 6*time.Minute, what, func() error {
		s.restartAsAsked()
		ctx, cancel := context.WithTimeout(s.t.Context(), 10*time.Second)
		defer cancel()
		return cond(ctx)
	})
}

// countBacklogs returns how many of a node's replicas of the interest streams have their five unread messages.
func (s forgetfulSite) countBacklogs(ctx context.Context, node int) (complete int, err error) {
	_, body, err := cluster.Get(ctx, s.MonitorURL(node)+"/jsz?acc=APP_shop&streams=true")
	if err != nil {
		return 0, err
	}

	var jsz struct {
		Accounts []struct {
			Streams []struct {
				Name  string
				State struct{ Messages int }
			} `json:"stream_detail"`
		} `json:"account_details"`
	}
	err = json.Unmarshal([]byte(body), &jsz)
	for _, account := range jsz.Accounts {
		for _, stream := range account.Streams {
			if slices.Contains(s.backlogs, stream.Name) && stream.State.Messages >= 5 {
				complete++
			}
		}
	}
	return complete, err
}

// wantUnread checks that a consumer delivers exactly the messages 2 to 6.
func (s forgetfulSite) wantUnread(stream, consumer string) {
	s.t.Helper()
	if got := s.take(stream, consumer, 6); !slices.Equal(got, []uint64{2, 3, 4, 5, 6}) {
		s.t.Errorf("consumer %s of %s delivers %v", consumer, stream, got)
	}
}

// wantBacklogsFrom checks each consumer's position and messages while a node leads it.
func (s forgetfulSite) wantBacklogsFrom(node int) {
	s.t.Helper()
	for _, name := range s.backlogs {
		moveConsumerLeader(s.t, s.js, name, "c", s.Node(node))
		s.wantUnread(name, "c")
	}
}

// metadataTerms returns for how long a node's server has led the metadata each time, according to its log. It leaves
// out a term that hasn't ended.
func (s forgetfulSite) metadataTerms(node int) (terms []time.Duration) {
	s.t.Helper()
	log, err := os.ReadFile(s.LogFile(node, cluster.NATS))
	noError(s.t, err)

	var electedAt time.Time
	for line := range strings.Lines(string(log)) {
		if !strings.Contains(line, "metadata leader") {
			continue
		}
		fields := strings.Fields(line) // the PID, the date and the time come first
		at, err := time.Parse("2006/01/02 15:04:05.000000", fields[1]+" "+fields[2])
		noError(s.t, err)

		if !electedAt.IsZero() {
			terms = append(terms, at.Sub(electedAt).Round(time.Millisecond))
		}
		electedAt = time.Time{}
		if strings.Contains(line, "Self is new") {
			electedAt = at
		}
	}
	return terms
}
