package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/klauspost/compress/s2"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/appstream"
	"unibus.internal/internal/jsapi"
)

// This file copies the streams of application accounts into a backup. Unlike a room, a stream that cannot be read does not fail
// the backup: it may have one replica, and belongs to a program whose faults must not cost the cluster its backups.

const (
	// maxCopyAttempts bounds the incomplete copies of one stream that a backup can contain. It allows for two damaged replicas, and for
	// changes of the leader.
	maxCopyAttempts = 5
	// maxConcurrentLists is the number of streams whose consumers are listed at once. Each list waits if a node is frozen.
	maxConcurrentLists = 32

	whyMemory = "it is stored in memory"
)

// accountSources returns a part for each application account that any server declares, except those in skip. The descriptions
// are filled while the parts are written.
func accountSources(ctx context.Context, login AccountLogin, skip []bus.AppAccount, at time.Time) ([]partSource, []*AccountContents, error) {
	byNode, err := login.Declared(ctx)
	if err != nil {
		return nil, nil, withSkipFlagHint(err, "--without-messages")
	}
	declared := map[bus.AppAccount]bus.AppAccountLimits{}
	for _, accounts := range byNode {
		maps.Copy(declared, accounts)
	}
	var shares []bus.AppShare
	if login.Shares != nil && len(declared) > 1 {
		if shares, err = login.Shares(ctx); err != nil {
			return nil, nil, withSkipFlagHint(err, "--without-messages")
		}
	}
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(declared)), func(a bus.AppAccount) bool { return slices.Contains(skip, a) })
	var sources []partSource
	var all []*AccountContents
	precedences, early := findPrecedences(ctx, login, shares, names)
	for _, account := range orderAccounts(names, precedences) {
		contents := newAccountContents(account)
		contents.Shares = sharesTo(account, shares)
		all = append(all, contents)
		sources = append(sources, partSource{
			name: accountPartPrefix + string(account), created: at,
			forEachRecord: func(emit func(stream.Record) error) (stream.Extent, error) {
				s := &accountSaver{client: login.client(account), login: login, contents: contents, at: at, emit: emit, early: early}
				defer s.client.Close()
				return stream.Extent{}, s.save(ctx)
			},
		})
	}
	return sources, all, nil
}

// accountSaver writes the part of one account.
type accountSaver struct {
	client   *streamio.Client
	login    AccountLogin
	contents *AccountContents
	at       time.Time
	emit     func(stream.Record) error
	early    []earlyConsumer

	replicasMu  sync.Mutex
	replicasAt  time.Time                      // when they were requested
	replicas    map[string][]appstream.Replica // the latest reports of the servers, by node
	hasFoundGap atomic.Bool

	// These, and contents, belong to the stream whose turn it is.
	attempt  uint64
	writeErr error // writing the backup has failed; unlike an error of the cluster, that ends the backup
}

func (s *accountSaver) write(key string, value []byte) error {
	if s.writeErr == nil {
		s.writeErr = s.emit(stream.Record{Key: key, Revision: s.attempt, At: s.at, Value: value})
	}
	return s.writeErr
}

func (s *accountSaver) writeJSON(key string, value any) error {
	data, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return s.write(key, data)
}

func (s *accountSaver) omit(o Omission) {
	s.contents.Omitted = append(s.contents.Omitted, o)
	_ = s.writeJSON(keyOmitted, o) // save returns writeErr
}

func (s *accountSaver) save(ctx context.Context) error {
	if len(s.contents.Shares) > 0 {
		_ = s.writeJSON(keyShares, s.contents.Shares) // writeErr has the error
	}
	streams, err := s.listStreams(ctx)
	if err != nil {
		s.omit(Omission{Why: withHint(err), Failed: true})
	}
	// Consumers are read first, so that none is ahead of the copy of its stream.
	savers := make([]*streamSaver, len(streams))
	var surveying sync.WaitGroup
	if slices.ContainsFunc(streams, func(info jsapi.StreamInfo) bool { return info.Config.Replicas > 1 }) {
		surveying.Go(func() { s.fetchReplicas(ctx) })
	}
	streamio.ForEach(streams, maxConcurrentLists, func(i int, info jsapi.StreamInfo) {
		savers[i] = &streamSaver{accountSaver: s, listed: info, consumers: s.listConsumers(ctx, info)}
	})
	surveying.Wait()
	for _, wave := range streamio.InWaves(savers, isCopiedAfter) {
		s.saveTogether(ctx, wave)
	}
	return cmp.Or(s.writeErr, ctx.Err())
}

// withHint returns the text of an error with its next command, for a report that has one line for both.
func withHint(err error) string {
	var known *bus.Error
	if errors.As(err, &known) && known.Hint != "" {
		return fmt.Sprintf("%v (%s)", err, known.Hint)
	}
	return err.Error()
}

// listStreams returns the streams to copy, and reports the others.
func (s *accountSaver) listStreams(ctx context.Context) ([]jsapi.StreamInfo, error) {
	list, err := s.client.List(ctx, "STREAM.LIST", time.Now().Add(streamio.LeaderTimeout))
	if err != nil {
		return nil, err
	}
	missing := map[string]bool{}
	for _, name := range list.Missing {
		missing[name] = true
	}
	var streams []jsapi.StreamInfo
	listed := map[string]bool{} // a stream created during the listing can make another appear on two pages
	for _, info := range list.Streams {
		name := info.Config.Name
		switch {
		case listed[name]:
		case info.Config.Storage == "memory":
			delete(missing, name)
			s.omit(Omission{Stream: name, Why: whyMemory})
		case !missing[name]:
			streams = append(streams, info)
		}
		listed[name] = true
	}
	for _, name := range slices.Sorted(maps.Keys(missing)) {
		s.omit(Omission{Stream: name, Why: streamio.ErrNoLeader.Error(), Failed: true})
	}
	return streams, nil
}

// isCopiedAfter orders the streams so that no message gets lost between an origin and a stream that mirrors or sources it. The copy of the
// mirror or sourcing stream must not be ahead of its origin's, or it would skip new messages after a restore. But an origin that
// removes what it has delivered comes first, or a message could be in neither copy.
func isCopiedAfter(s, other *streamSaver) bool {
	own, others := &s.listed.Config, &other.listed.Config
	return (others.Follows(own.Name) && !own.RemovesConsumed()) || (own.Follows(others.Name) && others.RemovesConsumed())
}

// listedConsumers are the consumers of one stream.
type listedConsumers struct {
	streamio.Listing
	err           error
	streamCreated time.Time // tells their stream from a later one of its name
}

func (s *accountSaver) listConsumers(ctx context.Context, info jsapi.StreamInfo) listedConsumers {
	out := listedConsumers{streamCreated: info.Created}
	out.Listing, out.err = s.client.List(ctx, "CONSUMER.LIST."+info.Config.Name, time.Now().Add(streamio.LeaderTimeout))
	return out
}

func (s *streamSaver) saveStream(ctx context.Context) {
	name, consumers := s.listed.Config.Name, &s.consumers
	saved, lacks, err := s.copyWhole(ctx, name, consumers)
	s.takeTurn()
	if errors.Is(err, streamio.ErrStreamDeleted) {
		return
	}
	if err != nil {
		s.omit(Omission{Stream: name, Why: withHint(err), Failed: true})
		return
	}
	var unknown []string
	appStream := bus.AppStream{Account: s.contents.Account, Name: name}
	saved.ConsumerStates, unknown = streamio.SelectConsumers(withEarlyPositions(consumers.Listing, appStream, s.early), saved.LastSeq)
	saved.Consumers = len(saved.ConsumerStates)
	if err := s.writeJSON(keyStream, saved); err != nil {
		s.writeErr = err
		return
	}
	s.contents.addStream(saved)
	if lacks == "" && saved.Replicas == 1 {
		// Nothing else shows this loss, and a complete backup would let --keep remove the last one that has those messages.
		lacks = s.login.Losses()[appStream.FullName()]
	}
	if lacks != "" {
		s.omit(Omission{Stream: name, Why: lacks, Failed: true, Partial: true})
	}
	if consumers.err != nil {
		s.omit(Omission{Stream: name, Consumer: "*", Why: withHint(consumers.err), Failed: true})
	}
	for _, consumer := range unknown {
		s.omit(Omission{Stream: name, Consumer: consumer, Why: streamio.ErrNoLeader.Error(), Failed: true})
	}
}

// copyWhole copies a stream from its leader, and again from another replica if that replica has more messages. Only the last attempt
// counts. lacks says why even the last attempt may not have all messages.
func (s *streamSaver) copyWhole(ctx context.Context, name string, consumers *listedConsumers) (saved *savedStream, lacks string, err error) {
	search := replicaSearch{saver: s.accountSaver, name: name}
	listedCreated := consumers.streamCreated
	for attempt := 1; ; attempt++ {
		// A request for a snapshot gets no response if the stream is gone or has no leader. waitForLeader tells the two cases apart.
		info, err := s.client.WaitForLeader(ctx, name)
		if err != nil {
			return nil, "", err
		}
		isLast := attempt == maxCopyAttempts
		if isLast && !info.Created.Equal(listedCreated) && info.Created.After(s.at) { // a program keeps recreating the stream
			return nil, "", streamio.ErrStreamDeleted
		}
		if !info.Created.Equal(consumers.streamCreated) || jsapi.HasErrCode(consumers.err, jsapi.CodeStreamNotFound) {
			*consumers = s.listConsumers(ctx, info)
		}
		if jsapi.HasErrCode(consumers.err, jsapi.CodeStreamNotFound) && !isLast {
			continue
		}
		copied, err := s.copyMessages(ctx, info)
		if err != nil && (isLast || ctx.Err() != nil || s.hasFailedToWrite()) {
			return nil, "", err
		}
		if err != nil {
			search.handleSnapshotFailure(ctx, info, err)
			continue
		}
		found := search.findGap(ctx, copied)
		switch {
		case found.description == "":
			s.takeTurn()
			s.contents.differences = append(s.contents.differences, search.differences...)
			return copied.saved, "", nil
		case isLast:
			return copied.saved, found.description, nil
		case found.needsNewCopy:
			continue
		case found.betterNode == "":
			return copied.saved, found.description, nil
		}
		if err := search.moveLeader(ctx, info.Cluster.Leader, found); err != nil {
			return copied.saved, fmt.Sprintf("%s; %v", found.description, err), nil
		}
	}
}

// copyMessages makes one attempt to write the messages of a stream.
func (s *streamSaver) copyMessages(ctx context.Context, before jsapi.StreamInfo) (*streamCopy, error) {
	s.beginAttempt(before.State.Bytes)
	name := before.Config.Name
	c := &streamCopy{saver: s, name: name, before: before, tally: newTally(), seed: maphash.MakeSeed()}
	if before.Config.ReplacesMessages() {
		c.subjects = map[uint64]bool{}
	}
	start, err := s.client.Snapshot(ctx, name, before.State.Bytes, streamio.SmallChunkBytes, c.add)
	c.start = start.State
	c.ofSnapshot = c.messages
	if err == nil && c.subjects != nil && c.messages < start.State.Messages {
		err = c.addReplacements(ctx, start.State.LastSeq)
	}
	if err == nil {
		err = c.flush()
	}
	if wanted := before.Config; err == nil && before.Cluster.Desired != nil { // during scaling or a move, a snapshot still has the old settings
		start.Config = jsapi.WithFields(start.Config, jsapi.Fields{"num_replicas": wanted.Replicas, "retention": wanted.Retention, "placement": wanted.Placement})
	}
	if err != nil {
		return nil, err
	}
	saved := &savedStream{SHA256: c.digest(), Config: start.Config, Created: before.Created, Sources: streamio.SourcePositionsOf(before)}
	saved.Stream = name
	saved.Bytes = c.bytes
	saved.Replicas = before.Config.Replicas
	saved.Extent = stream.Extent{Messages: c.messages, FirstSeq: c.first, LastSeq: max(c.last, start.State.LastSeq)}
	if saved.Messages == 0 && saved.LastSeq > 0 {
		saved.FirstSeq = saved.LastSeq + 1
	}
	c.saved = saved
	return c, nil
}

// streamCopy is one attempt to copy the messages of a stream.
type streamCopy struct {
	*tally
	saver *streamSaver
	name  string
	batch []byte

	before     jsapi.StreamInfo
	start      jsapi.StreamState    // of the leader, when its snapshot began
	ofSnapshot uint64               // the number of messages in the snapshot
	sequences  streamio.SequenceSet // of all messages
	saved      *savedStream         // the result

	subjects map[uint64]bool // hashes of the subjects that the copy has; nil unless the stream replaces messages
	seed     maphash.Seed
}

func (c *streamCopy) add(e streamio.Message) error {
	if err := c.tally.add(e); err != nil {
		return err
	}
	c.sequences.Add(e.Seq)
	if c.subjects != nil {
		c.subjects[maphash.String(c.seed, e.Subject)] = true
	}
	c.batch = e.AppendTo(c.batch)
	if len(c.batch) < batchBytes {
		return nil
	}
	return c.flush()
}

func (c *streamCopy) flush() error {
	if len(c.batch) == 0 {
		return nil
	}
	block := s2.Encode(nil, c.batch)
	c.batch = c.batch[:0]
	return c.saver.writeMessages(block)
}

// addReplacements adds the messages that have replaced others during the snapshot, which ended at sequence end. Without them, a
// key that was written before the snapshot reached it would have no value at all.
func (c *streamCopy) addReplacements(ctx context.Context, end uint64) error {
	client := c.saver.client
	subjects, last, err := client.Subjects(ctx, c.name)
	if err != nil {
		return err
	}
	for next := end + 1; next <= last; next = c.last + 1 {
		e, found, err := client.NextMessage(ctx, c.name, next)
		if err != nil {
			return err
		}
		if !found {
			break
		}
		if err := c.add(e); err != nil {
			return err
		}
	}
	// A key that was replaced yet again is still missing, and reading on in order might never catch up with it. So fetch the last
	// message of each missing subject.
	var latest []streamio.Message
	for _, subject := range subjects {
		if c.subjects[maphash.String(c.seed, subject)] {
			continue
		}
		e, found, err := client.Message(ctx, c.name, jsapi.Fields{"last_by_subj": subject})
		if err != nil {
			return err
		}
		if found {
			latest = append(latest, e)
			c.subjects[maphash.String(c.seed, subject)] = true
		}
	}
	slices.SortFunc(latest, func(a, b streamio.Message) int { return cmp.Compare(a.Seq, b.Seq) })
	for _, e := range latest {
		if err := c.add(e); err != nil {
			return err
		}
	}
	return nil
}
