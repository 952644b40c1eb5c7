package streamcopy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldcluster"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/jsapi"
)

// This file keeps a mirror or source working when the stream that it reads (its origin) is in another account.
//
// In unibus, such a stream reads through a consumer that the other account shares. A mirror accepts that setting only
// when it is created, and a source can no longer find its position from its own messages. So the copy gets the setting
// from the start, and the consumer is moved to the right position before it can deliver.

// Exporter is another unibus account, which shares a stream that the copied streams mirror or source. Its ledger is
// only read.
type Exporter struct {
	Client *streamio.Client
	Ledger *Ledger
}

// sharedPosition is how far an old stream has read an origin in another account.
type sharedPosition struct {
	Reached uint64 `json:"reached"`
	// IsAtEnd is set if the stream had read the whole origin, but no longer has the messages that show the exact
	// position.
	IsAtEnd bool `json:"at_end,omitempty"`
}

var errOriginMissing = errors.New("has no final copy")

// shareForOrigin returns the share that "migrate plan" created for o, a stream in another account that the job's stream
// mirrors or sources. It returns false if there is none.
func (j *job) shareForOrigin(o jsapi.Origin) (bus.AppShare, bool) {
	consumer := oldcluster.SharedConsumer(j.run.Account, j.name(), o)
	for _, s := range j.run.Shares {
		if o.External != nil && s.To == j.run.Account && s.Stream == o.Name && s.Consumer == consumer {
			return s, true
		}
	}
	return bus.AppShare{}, false
}

// isSharedOrigin reports whether info is the status of a mirror or source that reads another account through a share.
func (j *job) isSharedOrigin(info jsapi.OriginInfo) bool {
	return info.External != nil && slices.ContainsFunc(j.old.Config.Origins(), func(o jsapi.Origin) bool {
		_, hasShare := j.shareForOrigin(o)
		return hasShare && o.Name == info.Name
	})
}

// mayFeedOtherAccount reports whether another account could start reading the job's stream while it is still being
// uploaded.
//
// Another account mirrors or sources a stream through a consumer that is shared with it. Usually that consumer is
// created after the migration has activated the stream. But if the old stream has it already, it is uploaded with the
// stream, and can be read at once.
func (j *job) mayFeedOtherAccount() bool {
	return slices.ContainsFunc(j.run.Shares, func(share bus.AppShare) bool {
		c, exists := j.old.consumer(share.Consumer)

		// A consumer that feeds a mirror or source has the ack policy flow_control.
		feedsStream := exists && jsapi.ConsumerConfigOf(c.Config).AckPolicy == "flow_control"
		return share.From == j.run.Account && share.Stream == j.name() && feedsStream
	})
}

// openExporters fills in r.exporters with each account that shares a stream that this run's streams mirror or source.
// It runs before any copying, because it may prompt the user for a grant.
func (r *run) openExporters(ctx context.Context) error {
	r.exporters = map[bus.AppAccount]Exporter{}
	for _, j := range r.jobs {
		if j.old == nil { // the stream couldn't be read
			continue
		}
		for _, o := range j.old.Config.Origins() {
			share, hasShare := j.shareForOrigin(o)
			if _, isOpen := r.exporters[share.From]; isOpen || !hasShare {
				continue
			}

			exporter, err := r.OpenExporter(ctx, share.From)
			if err != nil {
				return err
			}
			r.exporters[share.From] = exporter
		}
	}
	return nil
}

func (r *run) closeExporters() {
	for _, e := range r.exporters {
		e.Client.Close()
	}
}

// originViaShare rewrites the mirror or source setting o to read through its shared consumer. It returns o unchanged if
// there is no share for it.
func (j *job) originViaShare(o jsapi.Origin) jsapi.Origin {
	share, hasShare := j.shareForOrigin(o)
	if !hasShare {
		return o
	}

	// Clear the filter and the start position, because the shared consumer has them.
	_ = o.UnmarshalJSON(jsapi.WithFields(o.Raw, jsapi.Fields{ // can't fail: the input is valid JSON
		"external":       jsapi.External{APIPrefix: share.APIPrefix()},
		"consumer":       jsapi.Fields{"name": share.Consumer, "deliver_subject": share.DeliverSubject()},
		"filter_subject": "",
		"opt_start_seq":  0,
		"opt_start_time": nil,
	}))
	return o
}

// addOriginChanges handles a stream that mirrors or sources streams (origins) in other accounts. In unibus, it must
// read them through consumers that those accounts share. If any origin has such a share, this adds the rewritten
// "mirror" or "sources" setting to changes. It adds a note for the user about each origin in another account.
func (j *job) addOriginChanges(changes jsapi.Fields) {
	var settings []json.RawMessage
	hasShares := false
	for _, o := range j.old.Config.Origins() {
		settings = append(settings, j.originViaShare(o).Raw)
		switch share, hasShare := j.shareForOrigin(o); {
		case hasShare:
			hasShares = true
			j.note("it reads %s of %s through the shared consumer %s: its programs must keep that setting", o.Name, share.From, share.Consumer)
		case o.External != nil:
			j.note("its origin %s is in another account or domain, and sends nothing, because no share leads there: "+
				"migrate plan with --from writes one, which must be imported before the final copy", o.Name)
		}
	}

	switch {
	case hasShares && j.old.Config.Mirror != nil:
		changes["mirror"] = settings[0]
	case hasShares:
		changes["sources"] = settings
	}
}

// collectCrossAccountPositions handles a stream that mirrors or sources streams of other accounts (its origins). In
// unibus, it reads each of those through a shared consumer, which must resume where the old stream stopped.
//
// This stores those positions in j.pendingPositions, by share name, and points the writer's sources at the shared
// consumers. Only the final run needs that, so in a rehearsal the map stays empty.
func (j *job) collectCrossAccountPositions() {
	j.pendingPositions = map[string]sharedPosition{}
	for i, origin := range j.old.Config.Origins() {
		share, hasShare := j.shareForOrigin(origin)
		if !hasShare || !j.run.Final {
			continue
		}

		// A mirror has the same sequences as its origin, so its position is its own last sequence.
		position := sharedPosition{Reached: j.old.State.LastSeq}
		if j.old.Config.Mirror == nil {
			// A source's position was read from the header of the last message that it copied. Without a mirror, the
			// origins are the sources, so they have the same index.
			source := &j.writer.Sources[i]
			source.Origin = j.originViaShare(origin)

			// If later messages have been removed, that position may be too early (not IsExact). A stream that was
			// caught up can then resume at the origin's end. Otherwise, warn that it may get the removed messages a
			// second time.
			position = sharedPosition{Reached: source.Reached, IsAtEnd: !source.IsExact && j.old.isCaughtUpWith(origin.Name)}
			if !source.IsExact && !position.IsAtEnd {
				j.note("it may get messages of %s again that it has removed, because it was not known to have all of them", origin.Name)
			}
		}
		j.pendingPositions[share.Name()] = position
	}
}

// positionSharedConsumers sets where the job's stream resumes reading the streams that it mirrors or sources in other
// accounts (its origins). For each entry of j.pendingPositions, it moves the consumer that the origin's account shares,
// and deletes the entry. If some remain because their origins have no final copy yet, the error wraps errOriginMissing.
func (j *job) positionSharedConsumers(ctx context.Context) (missingErr error) {
	for _, o := range j.old.Config.Origins() {
		share, hasShare := j.shareForOrigin(o)
		position, isPending := j.pendingPositions[share.Name()]
		if !hasShare || !isPending {
			continue
		}

		consumer := sharedConsumer{j.run.exporters[share.From], share, o}
		switch err := consumer.moveTo(ctx, position, j.hasSucceeded()); {
		case errors.Is(err, errOriginMissing):
			missingErr = fmt.Errorf("its origin %s %w: copy account %s on this machine, and then this one again", o.Name, err, share.From)
		case streamio.IsRejection(err):
			const format = "account %s refuses the consumer %s: %v. To copy it without its origin, remove that share"
			return &permanentError{Refused, fmt.Sprintf(format, share.From, share.Name(), err)}
		case err != nil:
			return err
		default:
			delete(j.pendingPositions, share.Name())
		}
	}
	return missingErr
}

// positionRemainingConsumers is the last step of a final run, for streams that mirror or source a stream in another
// account. Such a stream reads through a shared consumer, which must be moved to where the old stream stopped.
//
// That is impossible until the other stream is migrated, and two streams that source each other can't both go first. So
// this tries again for each stream that still has pending positions, and fails its job if some remain.
func (r *run) positionRemainingConsumers(ctx context.Context) {
	for _, j := range r.jobs {
		if !r.Final || !j.hasSucceeded() || j.record == nil || len(j.record.PendingPositions) == 0 {
			continue
		}

		// positionSharedConsumers deletes each position that it manages to set from j.pendingPositions.
		j.pendingPositions = maps.Clone(j.record.PendingPositions)
		err := j.positionSharedConsumers(ctx)

		// Save those that are left in the ledger, for the next run.
		j.record.PendingPositions = j.pendingPositions
		j.failIfError(ctx, errors.Join(err, r.Ledger.put(j.name(), *j.record)))
	}
}

// sharedConsumer is the consumer of a share, in the exporter's account.
type sharedConsumer struct {
	Exporter
	share  bus.AppShare
	origin jsapi.Origin // the mirror or source setting of the old stream
}

// moveTo prepares the shared consumer through which a stream in another account (the reader) mirrors or sources this
// one. It makes the consumer deliver the messages after position, and creates the consumer if needed. readerExists is
// true if the reader is already active in unibus.
func (c sharedConsumer) moveTo(ctx context.Context, position sharedPosition, readerExists bool) error {
	nextSeq, err := c.findNextSeq(ctx, position)
	if err != nil {
		return err
	}

	var info jsapi.ConsumerInfo
	err = c.query(ctx, "INFO", nil, &info)

	// Create the consumer if it is missing. But if the old mirror or source configuration names a consumer
	// (origin.Consumer), that one should have been copied with the stream, so its absence is an error.
	if jsapi.HasErrCode(err, jsapi.CodeConsumerNotFound) && c.origin.Consumer == nil {
		info, err = c.createOrUpdate(ctx, c.newConfig(nextSeq))
	}
	if err != nil {
		return err
	}

	// The deliver subject is set last, below. So if it is set already, an earlier run has started the delivery. Don't
	// disturb an active reader.
	config := jsapi.ConsumerConfigOf(info.Config)
	deliversToReader := config.DeliverSubject == c.share.DeliverSubject()
	if readerExists && deliversToReader {
		return nil
	}
	// Reset the consumer to nextSeq, with two exceptions:
	//   - It hasn't delivered to the reader yet, and is already at or past nextSeq. It has then skipped nothing that
	//     the reader needs.
	//   - It is meant to start at a point in time, rather than at a sequence.
	isReady := !deliversToReader && info.AckFloor.Stream+1 >= nextSeq
	if !isReady && !c.startsByTime(nextSeq) {
		if err := c.query(ctx, "RESET", jsapi.Fields{"seq": max(nextSeq, config.StartSeq)}, nil); err != nil {
			return err
		}
	}

	// Start delivery only once the position is right.
	_, err = c.createOrUpdate(ctx, jsapi.WithFields(info.Config, jsapi.Fields{"deliver_subject": c.share.DeliverSubject()}))
	return err
}

// findNextSeq returns the first sequence that the shared consumer must deliver to a stream that has read up to
// position. It returns errOriginMissing if the consumer's own stream has no active copy in unibus yet.
func (c sharedConsumer) findNextSeq(ctx context.Context, position sharedPosition) (uint64, error) {
	originCopy, err := fetchState(ctx, c.Client, c.share.Stream, nil)
	if err != nil && !jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) {
		return 0, err
	}

	// The ledger is the local record of what has been copied. record.Old is the origin's state in the old cluster at
	// that time.
	record, _ := c.Ledger.find(originCopy)
	switch {
	case !record.IsActive || originCopy.isInactiveCopy():
		return 0, errOriginMissing
	case position.Reached > record.Old.LastSeq:
		// The reading stream is ahead of the origin's copy, and would skip the new messages that get those sequences.
		const format = "its origin %s has stored messages since it was copied: copy account %s again"
		return 0, &permanentError{InUse, fmt.Sprintf(format, c.share.Stream, c.share.From)}
	case position.IsAtEnd: // the reader had read the whole origin, but its exact position is unknown
		position.Reached = record.Old.LastSeq
	}
	return max(position.Reached+1, c.origin.StartSeq), nil
}

func (c sharedConsumer) startsByTime(next uint64) bool { return next == 1 && c.origin.StartTime != nil }

// newConfig returns the initial configuration of a consumer that feeds a mirror or source in another account. It
// delivers to an unused subject until it has been moved to nextSeq. It has no start sequence, because a work queue
// would reject that.
func (c sharedConsumer) newConfig(nextSeq uint64) json.RawMessage {
	config := jsapi.Fields{
		"durable_name":    c.share.Consumer,
		"deliver_subject": streamio.UnusedSubject(c.share.Consumer),
		"deliver_policy":  "all",
		"filter_subjects": oldcluster.FiltersOf(c.origin),
		"ack_policy":      "flow_control",
		"flow_control":    true,
		"idle_heartbeat":  time.Second,
	}

	// If nothing has been read yet, honor the start time in the mirror or source setting.
	if c.startsByTime(nextSeq) {
		config["deliver_policy"] = "by_start_time"
		config["opt_start_time"] = c.origin.StartTime
	}
	return jsapi.WithFields(nil, config)
}

func (c sharedConsumer) createOrUpdate(ctx context.Context, config json.RawMessage) (info jsapi.ConsumerInfo, err error) {
	err = c.query(ctx, "CREATE", jsapi.Fields{"stream_name": c.share.Stream, "config": config}, &info)
	return info, err
}

func (c sharedConsumer) query(ctx context.Context, verb string, request, into any) error {
	return c.Client.Query(ctx, "CONSUMER."+verb+"."+c.share.Stream+"."+c.share.Consumer, request, into)
}
