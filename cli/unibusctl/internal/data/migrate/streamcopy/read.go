package streamcopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
)

// This file reads the messages of a stream in the old cluster. It doesn't create a consumer there, because that would
// change a work queue or a stream with interest retention, and could exceed a limit.

const (
	// maxListedDeletions is the longest list of deleted sequences to request from an older server.
	maxListedDeletions = 200_000
	// These limit the parallel requests for single messages. A server drops a client that has 64 MiB pending.
	maxConcurrentRequests = 64
	maxRequestedBytes     = 32 << 20
)

// version is the major and minor release of nats-server, such as 209 for 2.9.
type version int

const ( // keeps applying a stream's limits during a snapshot
	versionRemovesByLimits   version = 210 // keeps removing messages for any reason during a snapshot
	versionRemovesAnything   version = 214 // removes any message also during a snapshot
	versionSnapshotsMessages version = 215 // reports how far each source has been read
	versionReportsSources    version = 215 // says how far each source has been read
)

// parseVersion returns 0, which counts as the oldest, for a text that is not a version.
func parseVersion(s string) version {
	var major, minor int
	_, _ = fmt.Sscanf(s, "%d.%d", &major, &minor)
	return version(100*major + minor)
}

// isSnapshotHarmless reports whether a server of this version keeps removing the stream's messages as usual during a
// snapshot. An older server retains the messages that are acknowledged or replaced in the meantime.
func (v version) isSnapshotHarmless(s jsapi.StreamConfig) bool {
	switch {
	case v >= versionRemovesAnything:
		return true
	// These versions remove messages for the stream's limits, but not for acknowledgements or rollups.
	case v >= versionRemovesByLimits:
		return !s.RemovesConsumed() && !s.AllowRollup
	}
	return !s.RemovesMessages()
}

func (v version) canSnapshot(s jsapi.StreamConfig) bool {
	return !s.IsInMemory() || v >= versionSnapshotsMessages
}

// reader reads the messages that an old stream had when its state was fetched, except those that it has since removed.
type reader struct {
	client         *streamio.Client
	stream         *streamInfo
	version        version
	maxPayload     int64
	avoidsSnapshot bool // request each message separately, instead of taking a snapshot
}

// newReader returns a reader for the old stream s. It uses a snapshot if the server can take one without side effects,
// and otherwise requests the messages one by one.
func newReader(ctx context.Context, c *streamio.Client, s *streamInfo) (*reader, error) {
	nc, err := c.Conn(ctx)
	if err != nil {
		return nil, err
	}

	// A snapshot from an older server includes deleted messages, which can be filtered out only with a full list of
	// them.
	v := parseVersion(nc.ConnectedServerVersion())
	hasManyDeletions := v < versionSnapshotsMessages && s.State.NumDeleted > maxListedDeletions
	isOneByOne := !v.canSnapshot(s.Config) || !v.isSnapshotHarmless(s.Config) || hasManyDeletions
	return &reader{client: c, stream: s, version: v, maxPayload: nc.MaxPayload(), avoidsSnapshot: isOneByOne}, nil
}

func (r *reader) readFunc(ctx context.Context) streamio.ReadFunc {
	return func(each func(snapshot.Message) error) error { return r.read(ctx, each) }
}

// read calls each for every message, in order. If the snapshot fails, the remaining messages are requested one by one.
// Those requests may work on a server that rejects snapshots, and don't depend on the server's file format.
func (r *reader) read(ctx context.Context, each func(snapshot.Message) error) error {
	state := r.stream.State
	if state.Messages == 0 {
		return nil
	}

	// accept skips messages that were already passed on, or that were stored after the stream's state was fetched.
	nextSeq := max(state.FirstSeq, 1)
	var callbackErr error
	accept := func(m snapshot.Message) error {
		if m.Seq < nextSeq || m.Seq > state.LastSeq {
			return nil
		}
		nextSeq = m.Seq + 1
		callbackErr = each(m)
		return callbackErr
	}

	if !r.avoidsSnapshot {
		err := r.readSnapshot(ctx, accept)

		// Fall back only if the snapshot itself failed, rather than the callback or ctx.
		if err == nil || callbackErr != nil || ctx.Err() != nil {
			return err
		}
		r.avoidsSnapshot = true
	}
	return r.readOneByOne(ctx, nextSeq, accept)
}

// readSnapshot takes a snapshot of the old stream, and calls each for the messages in it.
func (r *reader) readSnapshot(ctx context.Context, each func(snapshot.Message) error) error {
	name := r.stream.name()
	return r.client.ForeignSnapshot(ctx, name, streamio.SnapshotReader{
		IsOld: r.version < versionSnapshotsMessages,
		Entry: each,
		// Older servers send the stream's files, which still contain deleted messages.
		Tar: func(files io.Reader) error {
			deleted, err := r.listDeleted(ctx)
			if err != nil {
				return err
			}
			return readBlocks(files, name, func(m snapshot.Message) error {
				if _, isDeleted := slices.BinarySearch(deleted, m.Seq); isDeleted {
					return nil
				}
				return each(m)
			})
		},
	})
}

// listDeleted returns the sorted sequences of the messages that have been deleted from the middle of the old stream.
func (r *reader) listDeleted(ctx context.Context) ([]uint64, error) {
	state := r.stream.State
	if state.Messages == state.LastSeq-state.FirstSeq+1 { // no gaps
		return nil, nil
	}
	if state.NumDeleted > maxListedDeletions {
		return nil, errors.New("too many messages are deleted")
	}

	info, err := fetchState(ctx, r.client, r.stream.name(), jsapi.Fields{"deleted_details": true})
	if err != nil {
		return nil, err
	}

	// The server lists only the deletions after the stream's current first message. If the start of the stream has
	// moved since state was fetched, the snapshot may hold deleted messages that are no longer listed.
	if info.State.FirstSeq != state.FirstSeq && uint64(len(info.State.Deleted)) < state.NumDeleted {
		return nil, errors.New("the stream's oldest messages were removed while it was being read, so the snapshot can't be used")
	}
	return slices.Sorted(slices.Values(info.State.Deleted)), nil
}

// readOneByOne calls each for the stream's messages from nextSeq on, in order. It fetches them with batches of parallel
// requests, each of which asks for the first message at or after one sequence.
func (r *reader) readOneByOne(ctx context.Context, nextSeq uint64, each func(snapshot.Message) error) error {
	type response struct {
		message snapshot.Message
		isFound bool
		err     error
	}

	lastSeq := r.stream.State.LastSeq

	// Limit a batch so that its responses fit into maxRequestedBytes, even if each has the maximum payload size.
	maxBatchSize := uint64(min(maxConcurrentRequests, max(1, maxRequestedBytes/max(r.maxPayload, 1))))
	for batchSize := uint64(1); nextSeq <= lastSeq; {
		responses := make([]response, min(batchSize, maxBatchSize, lastSeq-nextSeq+1))
		var requests sync.WaitGroup
		for i := range responses {
			requests.Go(func() {
				m, isFound, err := r.client.NextMessage(ctx, r.stream.name(), nextSeq+uint64(i))
				responses[i] = response{m, isFound, err}
			})
		}
		requests.Wait()

		// Within a gap, all requests return the same message. So size the next batch at twice the number of distinct
		// messages.
		batchSize = 0
		for _, resp := range responses {
			if resp.err != nil || !resp.isFound {
				return resp.err
			}
			if resp.message.Seq < nextSeq { // a duplicate
				continue
			}
			if err := each(resp.message); err != nil {
				return err
			}
			nextSeq = resp.message.Seq + 1
			batchSize += 2
		}
		if batchSize == 0 {
			return cmp.Or(ctx.Err(), errors.New("the old cluster's server returned an earlier message than the one requested"))
		}
	}
	return nil
}
