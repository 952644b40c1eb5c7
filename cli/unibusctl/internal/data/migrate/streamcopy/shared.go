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
	"unibus.internal/internal/jsapi"
)

// This file lets a mirror or source go on whose origin is in another account.
//
// In unibus it reads through a shared consumer. A mirror takes that setting only when it is created, and a source no longer finds its
// position in its messages. So the copy gets the setting at once, and the consumer is moved to the position before it can deliver.

// Exporter is another account in unibus. Its ledger is only read.
type Exporter struct {
	Client *streamio.Client
	Ledger *Ledger
}

// sharedPosition is how far an old stream has read an origin in another account.
type sharedPosition struct {
	Reached uint64 `json:"reached"`
	// IsAtEnd is set if it had all of the origin, and no longer has the messages that show how far that is.
	IsAtEnd bool `json:"at_end,omitempty"`
}

var errOriginMissing = errors.New("has no final copy")

// shareOf returns the share that the plan has made for an origin of the stream.
func (j *job) shareOf(o jsapi.Origin) (bus.AppShare, bool) {
	consumer := oldcluster.SharedConsumer(j.run.Account, j.name(), o)
	for _, s := range j.run.Shares {
		if o.External != nil && s.To == j.run.Account && s.Stream == o.Name && s.Consumer == consumer {
			return s, true
		}
	}
	return bus.AppShare{}, false
}

// isShared reports whether a state is that of an origin with a share.
func (j *job) isShared(info jsapi.OriginInfo) bool {
	return info.External != nil && slices.ContainsFunc(j.old.Config.Origins(), func(o jsapi.Origin) bool {
		_, hasShare := j.shareOf(o)
		return hasShare && o.Name == info.Name
	})
}

// mayHaveImporter reports whether the stream brings a consumer along through which another account reads it. That account may have been
// copied first. Other shared consumers are made only once the copy is active.
func (j *job) mayHaveImporter() bool {
	return slices.ContainsFunc(j.run.Shares, func(s bus.AppShare) bool {
		c, exists := j.old.consumer(s.Consumer)
		feedsStream := exists && jsapi.ConsumerConfigOf(c.Config).AckPolicy == "flow_control"
		return s.From == j.run.Account && s.Stream == j.name() && feedsStream
	})
}

// openExporters comes before any copy, because it may ask for a grant.
func (r *run) openExporters(ctx context.Context) error {
	r.exporters = map[bus.AppAccount]Exporter{}
	for _, j := range r.jobs {
		if j.old == nil {
			continue
		}
		for _, o := range j.old.Config.Origins() {
			share, hasShare := j.shareOf(o)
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

// throughShare returns the setting with which the copy reads an origin. A shared consumer has the filter and the start.
func (j *job) throughShare(o jsapi.Origin) jsapi.Origin {
	share, hasShare := j.shareOf(o)
	if !hasShare {
		return o
	}
	_ = o.UnmarshalJSON(jsapi.WithFields(o.Raw, jsapi.Fields{ // it is valid JSON
		"external":       jsapi.External{APIPrefix: share.APIPrefix()},
		"consumer":       jsapi.Fields{"name": share.Consumer, "deliver_subject": share.DeliverSubject()},
		"filter_subject": "",
		"opt_start_seq":  0,
		"opt_start_time": nil,
	}))
	return o
}

// changeOrigins adds the settings of the origins in other accounts to changes.
func (j *job) changeOrigins(changes jsapi.Fields) {
	var settings []json.RawMessage
	hasShares := false
	for _, o := range j.old.Config.Origins() {
		settings = append(settings, j.throughShare(o).Raw)
		switch share, hasShare := j.shareOf(o); {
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

// takeSharedPositions moves the positions in other accounts from the writer to j.unplaced.
func (j *job) takeSharedPositions() {
	j.unplaced = map[string]sharedPosition{}
	for i, o := range j.old.Config.Origins() {
		share, hasShare := j.shareOf(o)
		if !hasShare || !j.run.Final {
			continue
		}
		position := sharedPosition{Reached: j.old.State.LastSeq}
		if j.old.Config.Mirror == nil {
			source := &j.writer.Sources[i]
			source.Origin = j.throughShare(o)
			position = sharedPosition{Reached: source.Reached, IsAtEnd: !source.IsExact && j.old.hasAllOf(o.Name)}
			if !source.IsExact && !position.IsAtEnd {
				j.note("it may get messages of %s again that it has removed, because it was not known to have all of them", o.Name)
			}
		}
		j.unplaced[share.Name()] = position
	}
}

// placeShared places the consumers of j.unplaced, and removes them from it. It returns errOriginMissing if some are left.
func (j *job) placeShared(ctx context.Context) (missing error) {
	for _, o := range j.old.Config.Origins() {
		share, hasShare := j.shareOf(o)
		position, isUnplaced := j.unplaced[share.Name()]
		if !hasShare || !isUnplaced {
			continue
		}
		consumer := sharedConsumer{j.run.exporters[share.From], share, o}
		switch err := consumer.place(ctx, position, j.isDone()); {
		case errors.Is(err, errOriginMissing):
			missing = fmt.Errorf("its origin %s %w: copy account %s on this machine, and then this one again", o.Name, err, share.From)
		case streamio.IsRefusal(err):
			const why = "account %s refuses the consumer %s: %v. To copy it without its origin, remove that share"
			return &verdict{Refused, fmt.Sprintf(why, share.From, share.Name(), err)}
		case err != nil:
			return err
		default:
			delete(j.unplaced, share.Name())
		}
	}
	return missing
}

// placeRemaining serves the copies that were made before their origins, as one of two must be that source each other.
func (r *run) placeRemaining(ctx context.Context) {
	for _, j := range r.jobs {
		if !r.Final || !j.isDone() || j.record == nil || len(j.record.Unplaced) == 0 {
			continue
		}
		j.unplaced = maps.Clone(j.record.Unplaced)
		err := j.placeShared(ctx)
		j.record.Unplaced = j.unplaced
		j.failLate(ctx, errors.Join(err, r.Ledger.put(j.name(), *j.record)))
	}
}

// sharedConsumer is the consumer of a share, in the exporter's account.
type sharedConsumer struct {
	Exporter
	share  bus.AppShare
	origin jsapi.Origin // as the old stream has it
}

// place makes the consumer deliver what follows a position. If its reader exists, it never moves a consumer that already delivers.
func (c sharedConsumer) place(ctx context.Context, position sharedPosition, hasReader bool) error {
	next, err := c.findNext(ctx, position)
	if err != nil {
		return err
	}
	var info jsapi.ConsumerInfo
	err = c.query(ctx, "INFO", nil, &info)
	if jsapi.HasErrCode(err, jsapi.CodeConsumerNotFound) && c.origin.Consumer == nil {
		info, err = c.write(ctx, c.newConfig(next))
	}
	if err != nil {
		return err
	}
	config := jsapi.ConsumerConfigOf(info.Config)
	isDelivering := config.DeliverSubject == c.share.DeliverSubject()
	if hasReader && isDelivering {
		return nil
	}
	// Only one that has served an earlier copy goes back. Any other has skipped nothing that the reader needs.
	isPlaced := !isDelivering && info.AckFloor.Stream+1 >= next
	if !isPlaced && !c.startsByTime(next) {
		if err := c.query(ctx, "RESET", jsapi.Fields{"seq": max(next, config.StartSeq)}, nil); err != nil {
			return err
		}
	}
	_, err = c.write(ctx, jsapi.WithFields(info.Config, jsapi.Fields{"deliver_subject": c.share.DeliverSubject()}))
	return err
}

// findNext returns the first sequence that the reader lacks. A reader that is ahead of the origin's copy would skip the messages that
// next get those sequences.
func (c sharedConsumer) findNext(ctx context.Context, position sharedPosition) (uint64, error) {
	here, err := fetchState(ctx, c.Client, c.share.Stream, nil)
	if err != nil && !jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) {
		return 0, err
	}
	record, _ := c.Ledger.find(here)
	switch {
	case !record.IsActive || here.isInert():
		return 0, errOriginMissing
	case position.Reached > record.Old.LastSeq:
		const why = "its origin %s has stored messages since it was copied: copy account %s again"
		return 0, &verdict{InUse, fmt.Sprintf(why, c.share.Stream, c.share.From)}
	case position.IsAtEnd:
		position.Reached = record.Old.LastSeq
	}
	return max(position.Reached+1, c.origin.StartSeq), nil
}

func (c sharedConsumer) startsByTime(next uint64) bool { return next == 1 && c.origin.StartTime != nil }

// newConfig returns a consumer that delivers to nobody. It has no start sequence, which a work queue would refuse.
func (c sharedConsumer) newConfig(next uint64) json.RawMessage {
	config := jsapi.Fields{
		"durable_name":    c.share.Consumer,
		"deliver_subject": streamio.UnusedSubject(c.share.Consumer),
		"deliver_policy":  "all",
		"filter_subjects": oldcluster.FiltersOf(c.origin),
		"ack_policy":      "flow_control",
		"flow_control":    true,
		"idle_heartbeat":  time.Second,
	}
	if c.startsByTime(next) {
		config["deliver_policy"] = "by_start_time"
		config["opt_start_time"] = c.origin.StartTime
	}
	return jsapi.WithFields(nil, config)
}

func (c sharedConsumer) write(ctx context.Context, config json.RawMessage) (info jsapi.ConsumerInfo, err error) {
	err = c.query(ctx, "CREATE", jsapi.Fields{"stream_name": c.share.Stream, "config": config}, &info)
	return info, err
}

func (c sharedConsumer) query(ctx context.Context, verb string, request, into any) error {
	return c.Client.Query(ctx, "CONSUMER."+verb+"."+c.share.Stream+"."+c.share.Consumer, request, into)
}
