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
	"unibus.internal/internal/jsapi"
)

// This file reads the messages of a stream in the old cluster. It makes no consumer there: that would change a work queue or a stream
// with interest retention, and could exceed a limit.

const (
	// maxListedDeletions bounds the list of deleted sequences that an older server is asked for.
	maxListedDeletions = 200_000
	// Single messages are requested several at a time. A server drops a client for which 64 MiB are waiting.
	maxConcurrentRequests = 64
	maxRequestedBytes     = 32 << 20
)

// version is the major and minor release of nats-server, such as 209 for 2.9.
type version int

const (
	versionRemovesByLimits   version = 210 // applies a stream's limits also during a snapshot
	versionRemovesAnything   version = 214 // removes any message also during a snapshot
	versionSnapshotsMessages version = 215 // snapshots have messages, not files, and so work for memory streams too
	versionTellsSources      version = 215 // says how far each source has been read
)

// parseVersion returns 0, which counts as the oldest, for a text that is not a version.
func parseVersion(s string) version {
	var major, minor int
	_, _ = fmt.Sscanf(s, "%d.%d", &major, &minor)
	return version(100*major + minor)
}

// isSnapshotHarmless reports whether the server goes on removing the stream's messages during a snapshot. An older server keeps the
// messages that are acknowledged or replaced meanwhile.
func (v version) isSnapshotHarmless(s jsapi.StreamConfig) bool {
	switch {
	case v >= versionRemovesAnything:
		return true
	case v >= versionRemovesByLimits:
		return !s.RemovesConsumed() && !s.AllowRollup
	}
	return !s.RemovesMessages()
}

func (v version) canSnapshot(s jsapi.StreamConfig) bool {
	return !s.IsInMemory() || v >= versionSnapshotsMessages
}

// reader reads the messages that a stream had at one moment, as far as it still has them.
type reader struct {
	client     *streamio.Client
	stream     *streamInfo
	version    version
	maxPayload int64
	isOneByOne bool
}

func newReader(ctx context.Context, c *streamio.Client, s *streamInfo) (*reader, error) {
	nc, err := c.Conn(ctx)
	if err != nil {
		return nil, err
	}
	v := parseVersion(nc.ConnectedServerVersion())
	hasManyDeletions := v < versionSnapshotsMessages && s.State.NumDeleted > maxListedDeletions
	isOneByOne := !v.canSnapshot(s.Config) || !v.isSnapshotHarmless(s.Config) || hasManyDeletions
	return &reader{client: c, stream: s, version: v, maxPayload: nc.MaxPayload(), isOneByOne: isOneByOne}, nil
}

func (r *reader) bind(ctx context.Context) streamio.ReadFunc {
	return func(each func(streamio.Message) error) error { return r.read(ctx, each) }
}

// read calls each for the messages in their order. If a snapshot fails, the rest is read one by one, which the server may allow although
// it refuses a snapshot, and which needs no knowledge of its files.
func (r *reader) read(ctx context.Context, each func(streamio.Message) error) error {
	state := r.stream.State
	if state.Messages == 0 {
		return nil
	}
	next := max(state.FirstSeq, 1)
	var refusal error
	accept := func(m streamio.Message) error {
		if m.Seq < next || m.Seq > state.LastSeq {
			return nil
		}
		next = m.Seq + 1
		refusal = each(m)
		return refusal
	}
	if !r.isOneByOne {
		err := r.readSnapshot(ctx, accept)
		if err == nil || refusal != nil || ctx.Err() != nil {
			return err
		}
		r.isOneByOne = true
	}
	return r.readOneByOne(ctx, next, accept)
}

func (r *reader) readSnapshot(ctx context.Context, each func(streamio.Message) error) error {
	name := r.stream.name()
	return r.client.ForeignSnapshot(ctx, name, streamio.SnapshotReader{
		IsOld: r.version < versionSnapshotsMessages,
		Entry: each,
		Tar: func(files io.Reader) error {
			deleted, err := r.listDeleted(ctx)
			if err != nil {
				return err
			}
			return readBlocks(files, name, func(m streamio.Message) error {
				if _, isDeleted := slices.BinarySearch(deleted, m.Seq); isDeleted {
					return nil
				}
				return each(m)
			})
		},
	})
}

func (r *reader) listDeleted(ctx context.Context) ([]uint64, error) {
	state := r.stream.State
	if state.Messages == state.LastSeq-state.FirstSeq+1 {
		return nil, nil
	}
	if state.NumDeleted > maxListedDeletions {
		return nil, errors.New("too many messages are deleted")
	}
	info, err := fetchState(ctx, r.client, r.stream.name(), jsapi.Fields{"deleted_details": true})
	if err != nil {
		return nil, err
	}
	if info.State.FirstSeq != state.FirstSeq && uint64(len(info.State.Deleted)) < state.NumDeleted {
		return nil, errors.New("the stream's oldest messages were removed while it was being read, so the snapshot can't be used")
	}
	return slices.Sorted(slices.Values(info.State.Deleted)), nil
}

// readOneByOne requests the next message from each of several sequences at once. Within a gap, all requests return the same message, so
// it adapts the number of parallel requests to the number of different messages that came back.
func (r *reader) readOneByOne(ctx context.Context, next uint64, each func(streamio.Message) error) error {
	type response struct {
		message streamio.Message
		isFound bool
		err     error
	}
	last := r.stream.State.LastSeq
	most := uint64(min(maxConcurrentRequests, max(1, maxRequestedBytes/max(r.maxPayload, 1))))
	for width := uint64(1); next <= last; {
		responses := make([]response, min(width, most, last-next+1))
		var requests sync.WaitGroup
		for i := range responses {
			requests.Go(func() {
				m, isFound, err := r.client.NextMessage(ctx, r.stream.name(), next+uint64(i))
				responses[i] = response{m, isFound, err}
			})
		}
		requests.Wait()
		width = 0
		for _, got := range responses {
			if got.err != nil || !got.isFound {
				return got.err
			}
			if got.message.Seq < next {
				continue
			}
			if err := each(got.message); err != nil {
				return err
			}
			next = got.message.Seq + 1
			width += 2
		}
		if width == 0 {
			return cmp.Or(ctx.Err(), errors.New("the old cluster's server returned an earlier message than the one requested"))
		}
	}
	return nil
}
