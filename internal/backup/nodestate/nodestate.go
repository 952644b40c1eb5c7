// Package nodestate defines the files of the state backups that each node keeps on its own disk, and how a restore
// fetches them over NATS. That works the same for every kind of cluster, and needs neither ssh nor a quorum.
package nodestate

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/rand"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

const (
	// RequestSubject asks every membership service for its node's state backups.
	RequestSubject = "unibus.ask.node-state.all"
	// IgnoreSubject tells every membership service that restores must no longer use the state backup that the message
	// names. Only the operator may publish to the services' inboxes.
	IgnoreSubject = "_INBOX_membership.ignore-node-state"
	// IgnoredSuffix is added to the name of a state backup for the file that marks it as ignored.
	IgnoredSuffix = ".ignored"

	// replyPrefix starts the subjects of the replies. The auth service may not publish there, so it can't forge records,
	// and only the operator may subscribe.
	replyPrefix = "unibus.state."

	// Each reply is a piece of the file that fileHeader names. A reply without that header is the node's last.
	nodeHeader = "Unibus-Node"
	fileHeader = "Unibus-File"
	pieceBytes = 32 << 10 // smaller than a record can be, so it fits any max_payload that unibus works with

	// silenceTimeout is how long Fetch waits for the next reply before it gives up on the remaining nodes.
	silenceTimeout = 5 * time.Second
)

// Encode returns the file of a state backup.
func Encode(state rescue.NodeState) ([]byte, error) {
	var file bytes.Buffer
	w, err := gzip.NewWriterLevel(&file, gzip.BestSpeed)
	if err != nil {
		return nil, err
	}
	// A json.Encoder would hold the whole text in memory, which is over 100 MB for 50,000 users.
	err = errors.Join(jsonv2.MarshalWrite(w, state, json.DefaultOptionsV1()), w.Close())
	return file.Bytes(), err
}

// Decode parses a file from Encode. It fails if the file is corrupt.
func Decode(file []byte) (state rescue.NodeState, err error) {
	r, err := gzip.NewReader(bytes.NewReader(file))
	if err != nil {
		return state, err
	}
	data, err := io.ReadAll(r) // reading to the end verifies the checksum
	if err != nil {
		return state, err
	}
	err = json.Unmarshal(data, &state)
	return state, err
}

// Reply answers a request on RequestSubject with a node's files, by name. It ignores a request whose replies anyone but
// the operator could read.
func Reply(nc *nats.Conn, request *nats.Msg, node string, files map[string][]byte) error {
	if !strings.HasPrefix(request.Reply, replyPrefix) {
		return nil
	}

	for name, file := range files {
		for piece := range slices.Chunk(file, pieceBytes) {
			header := nats.Header{nodeHeader: {node}, fileHeader: {name}}
			if err := nc.PublishMsg(&nats.Msg{Subject: request.Reply, Header: header, Data: piece}); err != nil {
				return err
			}
		}
	}
	return nc.PublishMsg(&nats.Msg{Subject: request.Reply, Header: nats.Header{nodeHeader: {node}}})
}

// Fetch returns the state backups of the nodes that answer, and the names of those that any node has marked as ignored.
// nc needs the operator's credentials. warn is told about corrupt files and missing nodes, neither of which is an error,
// because the other nodes have copies.
func Fetch(ctx context.Context, nc *nats.Conn, warn func(format string, args ...any)) (states []rescue.NodeState, ignored []string, _ error) {
	files, answered, err := fetchFiles(ctx, nc)
	if err != nil {
		return nil, nil, fmt.Errorf("cannot fetch the nodes' state backups: %w", err)
	}
	if answered < stream.Replicas {
		warn("only %d of %d nodes sent their state backups, so the newest users and permissions may be missed", answered, stream.Replicas)
	}

	for id, file := range files {
		if name, isMark := strings.CutSuffix(id.name, IgnoredSuffix); isMark {
			ignored = append(ignored, name)
			continue
		}
		state, err := Decode(file)
		if err != nil {
			warn("skipping the state backup %s of node %s, which is corrupt: %v", id.name, id.node, err)
			continue
		}
		state.Node = id.node
		states = append(states, state)
	}
	slices.Sort(ignored)
	return states, slices.Compact(ignored), nil
}

// Ignore makes the nodes mark the named state backups, so that later restores don't use them. It returns once [Fetch]
// reports the marks, and fails if no node has stored one of them in time.
func Ignore(ctx context.Context, nc *nats.Conn, names []string) error {
	ctx, cancel := context.WithTimeout(ctx, 4*silenceTimeout)
	defer cancel()

	for _, name := range names {
		if err := nc.Publish(IgnoreSubject, []byte(name)); err != nil {
			return err
		}
	}
	for len(names) > 0 {
		_, marked, err := Fetch(ctx, nc, func(string, ...any) {})
		if err != nil {
			return fmt.Errorf("no node has marked the state backup %s as ignored: %w", names[0], err)
		}
		names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(marked, name) })
		_ = tick.Pause(ctx, 100*time.Millisecond) // the next Fetch fails if ctx has ended
	}
	return nil
}

type fileID struct{ node, name string }

// fetchFiles asks the nodes for their files, and returns them with the number of nodes that have sent all of theirs.
func fetchFiles(ctx context.Context, nc *nats.Conn) (files map[fileID][]byte, answered int, _ error) {
	replies, err := nc.SubscribeSync(replyPrefix + rand.Text())
	if err != nil {
		return nil, 0, err
	}
	defer replies.Unsubscribe() //nolint:errcheck // fails only if the connection is closed
	if err := replies.SetPendingLimits(-1, -1); err != nil {
		return nil, 0, err
	}
	if err := nc.PublishRequest(RequestSubject, replies.Subject, nil); err != nil {
		return nil, 0, err
	}

	files = map[fileID][]byte{}
	unfinished := map[string]bool{} // a cluster can have more than three nodes
	for answered < stream.Replicas || len(unfinished) > 0 {
		replyCtx, cancel := context.WithTimeout(ctx, silenceTimeout)
		reply, err := replies.NextMsgWithContext(replyCtx)
		cancel()
		if err != nil {
			return files, answered, ctx.Err()
		}

		id := fileID{reply.Header.Get(nodeHeader), reply.Header.Get(fileHeader)}
		if id.name == "" {
			answered++
			delete(unfinished, id.node)
			continue
		}
		unfinished[id.node] = true
		files[id] = append(files[id], reply.Data...)
	}
	return files, answered, nil
}
