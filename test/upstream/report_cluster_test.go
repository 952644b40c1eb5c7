package upstream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
)

// This file has the steps that the reports share. They use only the JetStream API, the monitoring port and signals.

// reportCluster is the servers s0, s1 and s2, with a client of s0.
type reportCluster struct {
	*servers
	client jetstream.JetStream
}

// startReportCluster starts three servers that sync every write.
func startReportCluster(t *testing.T) reportCluster {
	t.Helper()
	s := start(t, 3, "http: $MONITOR\njetstream { store_dir: '$STORE', sync_interval: always }\n")
	return reportCluster{s, s.js(0)}
}

// retry repeats a request until it succeeds, because nobody answers one that arrives during an election.
func (c reportCluster) retry(what string, request func(context.Context) error) {
	c.t.Helper()
	cluster.WaitReady(c.t, time.Minute, what, func() error {
		ctx, cancel := context.WithTimeout(c.t.Context(), 2*time.Second)
		defer cancel()
		return request(ctx)
	})
}

// putStream creates or updates a stream with three replicas, for the subjects NAME.*.
func (c reportCluster) putStream(config jetstream.StreamConfig) {
	c.t.Helper()
	config.Subjects = []string{config.Name + ".*"}
	config.Replicas = 3
	c.retry("stream "+config.Name, func(ctx context.Context) error {
		_, err := c.client.CreateOrUpdateStream(ctx, config)
		return err
	})
}

// consumerName is the name of each stream's only consumer.
const consumerName = "C"

// putConsumer creates or updates the durable pull consumer of a stream.
func (c reportCluster) putConsumer(stream, filter string) {
	c.t.Helper()
	c.retry("the consumer of "+stream, func(ctx context.Context) error {
		_, err := c.client.CreateOrUpdateConsumer(ctx, stream, jetstream.ConsumerConfig{Durable: consumerName, FilterSubject: filter})
		return err
	})
}

// publish stores the messages first to last of a stream on NAME.new, and waits for the acknowledgement of each.
func (c reportCluster) publish(stream string, first, last int, payload []byte) {
	c.t.Helper()
	next := first
	c.retry("the messages of "+stream, func(ctx context.Context) error {
		for ; next <= last; next++ {
			if _, err := c.client.Publish(ctx, stream+".new", payload, jetstream.WithMsgID(fmt.Sprint(next))); err != nil {
				return err
			}
		}
		return nil
	})
}

// electForStream makes a server the leader of a stream.
func (c reportCluster) electForStream(server int, stream string) {
	c.t.Helper()
	c.elect(server, "$JS.API.STREAM.INFO."+stream, "$JS.API.STREAM.LEADER.STEPDOWN."+stream)
}

// electForConsumer makes a server the leader of a stream's consumer.
func (c reportCluster) electForConsumer(server int, stream string) {
	c.t.Helper()
	consumer := stream + "." + consumerName
	c.elect(server, "$JS.API.CONSUMER.INFO."+consumer, "$JS.API.CONSUMER.LEADER.STEPDOWN."+consumer)
}

func (c reportCluster) elect(server int, infoSubject, stepDownSubject string) {
	c.t.Helper()
	name := fmt.Sprint("s", server)
	c.retry(name+" to lead", func(ctx context.Context) error {
		var info struct{ Cluster struct{ Leader string } }
		m, err := c.client.Conn().RequestWithContext(ctx, infoSubject, nil)
		if err != nil {
			return err
		}
		if err := json.Unmarshal(m.Data, &info); err != nil || info.Cluster.Leader == name {
			return err
		}
		_, err = c.client.Conn().RequestWithContext(ctx, stepDownSubject, fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, name))
		return errors.Join(fmt.Errorf("%q leads", info.Cluster.Leader), err)
	})
}

func (c reportCluster) signal(server int, signal syscall.Signal) {
	c.t.Helper()
	if err := c.cmds[server].Process.Signal(signal); err != nil {
		c.t.Fatal(err)
	}
}

func (c reportCluster) kill(server int) {
	c.t.Helper()
	c.signal(server, syscall.SIGKILL)
	_ = c.cmds[server].Wait() // it reports the signal
}

// readMonitor decodes the response of a server's monitoring endpoint into result.
func (c reportCluster) readMonitor(ctx context.Context, server int, path string, result any) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+c.address(monitorPorts+server)+path, nil)
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()
	return json.NewDecoder(response.Body).Decode(result)
}

// replicaState is what a server has of a stream.
type replicaState struct {
	Messages int `json:"messages"`
	LastSeq  int `json:"last_seq"`
	maxMsgs  int64
}

// readReplica reads a server's own state of a stream from its /jsz.
func (c reportCluster) readReplica(ctx context.Context, server int, stream string) (replicaState, error) {
	var jsz struct {
		Accounts []struct {
			Streams []struct {
				Name   string
				State  replicaState
				Config jetstream.StreamConfig
			} `json:"stream_detail"`
		} `json:"account_details"`
	}
	if err := c.readMonitor(ctx, server, "/jsz?streams=true&config=true", &jsz); err != nil {
		return replicaState{}, err
	}
	for _, account := range jsz.Accounts {
		for _, s := range account.Streams {
			if s.Name == stream {
				s.State.maxMsgs = s.Config.MaxMsgs
				return s.State, nil
			}
		}
	}
	return replicaState{}, fmt.Errorf("s%d has no stream %s", server, stream)
}

// countMessages waits until all replicas of a stream end at lastSeq, and returns how many messages s0, s1 and s2 have.
func (c reportCluster) countMessages(stream string, lastSeq int) (counts [3]int) {
	c.t.Helper()
	c.retry("the replicas of "+stream, func(ctx context.Context) error {
		for server := range counts {
			state, err := c.readReplica(ctx, server, stream)
			if err != nil {
				return err
			}
			if state.LastSeq != lastSeq {
				return fmt.Errorf("s%d has %+v", server, state)
			}
			counts[server] = state.Messages
		}
		return nil
	})
	return counts
}
