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
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
	"unibus.internal/internal/natsd/stream"
)

// This file copies the streams of application accounts into a backup. Unlike a room, a stream that can't be read
// doesn't fail the backup. It may have just one replica, and one application's problems must not cost the cluster its
// backups.

const (
	// maxCopyAttempts limits the attempts to copy one stream, each of which may take space in the backup. It allows for
	// two corrupt replicas, and for leader changes.
	maxCopyAttempts = 5
	// maxConcurrentLists is the number of streams whose consumers are listed at once. Each list waits if a node is frozen.
	maxConcurrentLists = 32

	whyMemory = "it is stored in memory"
	// allConsumers is the Omission.Consumer of a stream whose consumers couldn't be listed.
	allConsumers = "*"
)

// accountSources returns a backup part for each application account that any server has, except those in skip. It also
// returns a description of each account's contents, which is filled in while its part is written.
//
// Accounts are backed up one after another, so their copies are from different moments. That matters if a stream has a
// mirror or source in another account, and determines the order of the parts.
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
	var allContents []*AccountContents

	// Each precedence says that one account must be backed up before another.
	//
	// earlyConsumers has the present positions of the consumers that feed such mirrors and sources. If the mirror is copied
	// first, its consumer moves on in the meantime. Restored with that later position, it would skip messages that the
	// mirror's copy lacks. So the backup saves the early one.
	precedences, earlyConsumers := findPrecedences(ctx, login, shares, names)
	for _, account := range orderAccounts(names, precedences) {
		contents := newAccountContents(account)
		contents.Shares = sharesTo(account, shares)
		allContents = append(allContents, contents)
		sources = append(sources, partSource{
			name: accountPartPrefix + string(account), created: at,
			forEachRecord: func(emit func(stream.Record) error) (stream.Extent, error) {
				s := &accountSaver{client: login.client(account), login: login, contents: contents, at: at, emit: emit, earlyConsumers: earlyConsumers}
				defer s.client.Close()
				return stream.Extent{}, s.save(ctx)
			},
		})
	}
	return sources, allContents, nil
}

// accountSaver writes the backup part of one account.
type accountSaver struct {
	client         *streamio.Client
	login          AccountLogin
	contents       *AccountContents
	at             time.Time
	emit           func(stream.Record) error
	earlyConsumers []earlyConsumer

	replicasMu  sync.Mutex
	replicasAt  time.Time                      // when the latest reports were requested
	replicas    map[string][]appstream.Replica // the servers' latest reports, by node
	hasFoundGap atomic.Bool

	// Only the streamSaver whose turn it is may use these fields and contents.
	attempt  uint64
	writeErr error // writing the backup failed; unlike an error from the cluster, this ends the backup
}

// write adds a record to the backup, unless an earlier write failed. It returns the first write error.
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

// omit records, in the summary and in the backup itself, that something was left out.
func (s *accountSaver) omit(o Omission) {
	s.contents.Omitted = append(s.contents.Omitted, o)
	_ = s.writeJSON(keyOmitted, o) // save returns writeErr
}

// save writes the account's streams, and the shares that it imports from other accounts, to the backup. Anything that
// can't be read is recorded as an omission, so save fails only if the backup can't be written or ctx is canceled.
func (s *accountSaver) save(ctx context.Context) error {
	if len(s.contents.Shares) > 0 {
		_ = s.writeJSON(keyShares, s.contents.Shares) // returned below, as writeErr
	}

	streams, err := s.listStreams(ctx)
	if err != nil {
		s.omit(Omission{Why: withHint(err), Failed: true})
	}

	// Read the consumers first, so that none is ahead of the copy of its stream. Meanwhile, fetch the replica reports
	// with which the copies are compared.
	savers := make([]*streamSaver, len(streams))
	var replicaFetch sync.WaitGroup
	if slices.ContainsFunc(streams, func(info jsapi.StreamInfo) bool { return info.Config.Replicas > 1 }) {
		replicaFetch.Go(func() { s.fetchReplicas(ctx) })
	}
	streamio.ForEach(streams, maxConcurrentLists, func(i int, info jsapi.StreamInfo) {
		savers[i] = &streamSaver{accountSaver: s, listed: info, consumers: s.listConsumers(ctx, info)}
	})
	replicaFetch.Wait()

	// Copy the streams in groups (waves), so that each is copied in the right order relative to its mirrors and
	// sources.
	for _, wave := range streamio.InWaves(savers, isCopiedAfter) {
		s.saveConcurrently(ctx, wave)
	}
	return cmp.Or(s.writeErr, ctx.Err())
}

// withHint returns an error's text followed by its hint, for a report that has only one line for both.
func withHint(err error) string {
	var busErr *bus.Error
	if errors.As(err, &busErr) && busErr.Hint != "" {
		return fmt.Sprintf("%v (%s)", err, busErr.Hint)
	}
	return err.Error()
}

// listStreams returns the account's streams that can be backed up. It records memory streams and unresponsive streams
// as omissions.
func (s *accountSaver) listStreams(ctx context.Context) ([]jsapi.StreamInfo, error) {
	list, err := s.client.List(ctx, "STREAM.LIST", time.Now().Add(streamio.LeaderTimeout))
	if err != nil {
		return nil, err
	}

	unresponsive := map[string]bool{}
	for _, name := range list.Missing {
		unresponsive[name] = true
	}

	var streams []jsapi.StreamInfo
	seen := map[string]bool{} // a stream created during the listing can make another appear on two pages
	for _, info := range list.Streams {
		name := info.Config.Name
		switch {
		case seen[name]: // a duplicate
		case info.Config.Storage == "memory":
			delete(unresponsive, name)
			s.omit(Omission{Stream: name, Why: whyMemory})
		case !unresponsive[name]:
			streams = append(streams, info)
		}
		seen[name] = true
	}

	for _, name := range slices.Sorted(maps.Keys(unresponsive)) {
		s.omit(Omission{Stream: name, Why: streamio.ErrNoLeader.Error(), Failed: true})
	}
	return streams, nil
}

// isCopiedAfter reports whether s must be backed up after other, so that no message is lost between a stream and its
// mirrors or sources. These normally come first: if their copy were ahead of the stream's, they would skip new messages
// after a restore. But a stream that removes consumed messages comes first, or a message could be in neither copy.
func isCopiedAfter(s, other *streamSaver) bool {
	config, otherConfig := &s.listed.Config, &other.listed.Config
	return (otherConfig.Follows(config.Name) && !config.RemovesConsumed()) ||
		(config.Follows(otherConfig.Name) && otherConfig.RemovesConsumed())
}

// listedConsumers are the consumers of one stream.
type listedConsumers struct {
	streamio.Listing
	err           error
	streamCreated time.Time // distinguishes their stream from a later one with the same name
}

func (s *accountSaver) listConsumers(ctx context.Context, info jsapi.StreamInfo) listedConsumers {
	out := listedConsumers{streamCreated: info.Created}
	out.Listing, out.err = s.client.List(ctx, "CONSUMER.LIST."+info.Config.Name, time.Now().Add(streamio.LeaderTimeout))
	return out
}

// saveStream backs up one stream with its consumers, and records anything that it couldn't read as an omission. A
// stream that was deleted in the meantime is skipped.
func (s *streamSaver) saveStream(ctx context.Context) {
	name, consumers := s.listed.Config.Name, &s.consumers
	saved, whyIncomplete, err := s.copyFromBestReplica(ctx, name, consumers)
	s.waitForTurn() // streams are copied in parallel, but written to the backup in order

	if errors.Is(err, streamio.ErrStreamDeleted) {
		return
	}
	if err != nil {
		s.omit(Omission{Stream: name, Why: withHint(err), Failed: true})
		return
	}

	// Write the stream's description, with its consumers. Without it, the messages that were written don't count as a
	// backup of the stream.
	//
	// A consumer may feed a mirror or source in another account, which has already been copied. It is saved with its
	// position from the start of the backup, because a later one would skip messages that are missing from that copy.
	var unreadableConsumers []string
	appStream := bus.AppStream{Account: s.contents.Account, Name: name}
	saved.ConsumerStates, unreadableConsumers = streamio.SelectConsumers(withEarlyPositions(consumers.Listing, appStream, s.earlyConsumers),
		saved.LastSeq)
	saved.Consumers = len(saved.ConsumerStates)
	if err := s.writeJSON(keyStream, saved); err != nil {
		s.writeErr = err
		return
	}
	s.contents.addStream(saved)

	// A stream with one replica had no other to be compared with, so ask whether its node has found a loss. That
	// must be recorded, or --keep could remove the last backup that still has those messages.
	if whyIncomplete == "" && saved.Replicas == 1 {
		whyIncomplete = s.login.DescribeLoss(appStream, s.listed.Cluster.Leader)
	}
	if whyIncomplete != "" {
		s.omit(Omission{Stream: name, Why: whyIncomplete, Failed: true, Partial: true})
	}

	// Record the consumers that couldn't be listed, or had no leader.
	if consumers.err != nil {
		s.omit(Omission{Stream: name, Consumer: allConsumers, Why: withHint(consumers.err), Failed: true})
	}
	for _, consumer := range unreadableConsumers {
		s.omit(Omission{Stream: name, Consumer: consumer, Why: streamio.ErrNoLeader.Error(), Failed: true})
	}
}

// copyFromBestReplica copies a stream's messages from its leader, and checks the copy against the other replicas. If
// one of those has more, it makes that replica the leader and copies again, up to maxCopyAttempts times. Only the last
// attempt counts. whyIncomplete is set if even that may be missing messages.
//
// An application may recreate the stream at any time, which gives it a new creation time. *consumers is then replaced
// with a listing of the new stream's consumers.
func (s *streamSaver) copyFromBestReplica(ctx context.Context, name string, consumers *listedConsumers) (saved *savedStream, whyIncomplete string, err error) {
	search := replicaSearch{saver: s.accountSaver, name: name}
	firstCreated := consumers.streamCreated // consumers.streamCreated changes with each new listing
	for attempt := 1; ; attempt++ {
		// A snapshot request gets no response if the stream is gone or has no leader. WaitForLeader tells the two
		// apart.
		info, err := s.client.WaitForLeader(ctx, name)
		if err != nil {
			return nil, "", err
		}

		isLastAttempt := attempt == maxCopyAttempts

		// If the attempts have run out, and the stream is a new one that was created after the backup began (s.at),
		// treat it as deleted. An application may keep recreating it.
		if isLastAttempt && !info.Created.Equal(firstCreated) && info.Created.After(s.at) {
			return nil, "", streamio.ErrStreamDeleted
		}

		// The listed consumers may belong to an earlier stream with this name.
		if !info.Created.Equal(consumers.streamCreated) || jsapi.HasErrCode(consumers.err, jsapi.CodeStreamNotFound) {
			*consumers = s.listConsumers(ctx, info)
		}
		if jsapi.HasErrCode(consumers.err, jsapi.CodeStreamNotFound) && !isLastAttempt { // it was deleted again
			continue
		}

		// Copy the messages. After a failure, try again if possible, perhaps with another leader.
		copied, err := s.copyMessages(ctx, info)
		if err != nil && (isLastAttempt || ctx.Err() != nil || s.hasFailedToWrite()) {
			return nil, "", err
		}
		if err != nil {
			search.handleSnapshotFailure(ctx, info, err)
			continue
		}

		// Compare the copy with the replicas, and decide whether another attempt could do better.
		gap := search.findGap(ctx, copied)
		switch {
		case gap.description == "": // the copy is complete
			// Streams are written to the backup in order. Once it is this stream's turn, record the leaders that lacked
			// messages.
			s.waitForTurn()
			s.contents.differences = append(s.contents.differences, search.differences...)
			return copied.saved, "", nil
		case isLastAttempt:
			return copied.saved, gap.description, nil
		case gap.needsNewCopy: // the stream changed its leader or was recreated, so this copy can't be checked
			continue
		case gap.betterNode == "": // there is no better replica to try
			return copied.saved, gap.description, nil
		}

		// Make the better replica the leader for the next attempt.
		if err := search.moveLeader(ctx, info.Cluster.Leader, gap); err != nil {
			return copied.saved, fmt.Sprintf("%s; %v", gap.description, err), nil
		}
	}
}

// copyMessages makes one attempt to write a stream's messages to the backup, from a JetStream snapshot. before is the
// stream's info from just before the attempt. The result's saved field describes what was written.
func (s *streamSaver) copyMessages(ctx context.Context, before jsapi.StreamInfo) (*streamCopy, error) {
	// Give this attempt's records their own number in the backup, so that those of a failed attempt are ignored.
	s.beginAttempt(int64(before.State.Bytes))
	name := before.Config.Name
	c := &streamCopy{saver: s, name: name, infoBefore: before, tally: newTally(), seed: maphash.MakeSeed()}
	if before.Config.ReplacesMessages() { // for example, a key-value bucket
		c.subjectHashes = map[uint64]bool{}
	}

	// Take the snapshot, which passes each message to c.add. start has the stream's settings and state at its beginning.
	start, err := s.client.Snapshot(ctx, name, int64(before.State.Bytes), streamio.SmallChunkBytes, c.add)
	if err != nil {
		return nil, err
	}
	c.stateAtStart = start.State
	c.snapshotMessages = c.messages

	// Messages that were replaced during the snapshot are missing from it, so fetch their replacements.
	if before.Config.ReplacesMessages() && c.messages < start.State.Messages {
		err = c.addReplacements(ctx, start.State.LastSeq)
		if err != nil {
			return nil, err
		}
	}
	if err := c.flush(); err != nil {
		return nil, err
	}

	// Desired is set while a stream is being scaled or moved. Its snapshot then still has the old settings, so save the
	// new ones.
	if before.Cluster.Desired != nil {
		wanted := before.Config
		start.Config = jsapi.WithFields(start.Config,
			jsapi.Fields{"num_replicas": wanted.Replicas, "retention": wanted.Retention, "placement": wanted.Placement})
	}

	// Describe the copy.
	saved := &savedStream{SHA256: c.digest(), Config: start.Config, Created: before.Created, Sources: streamio.SourcePositionsOf(before)}
	saved.Stream = name
	saved.Bytes = c.bytes
	saved.Replicas = before.Config.Replicas
	saved.Extent = stream.Extent{Messages: c.messages, FirstSeq: c.first, LastSeq: max(c.last, start.State.LastSeq)}
	if saved.Messages == 0 && saved.LastSeq > 0 {
		saved.FirstSeq = saved.LastSeq + 1 // as JetStream reports an emptied stream
	}
	c.saved = saved
	return c, nil
}

// streamCopy is one attempt to copy the messages of a stream.
type streamCopy struct {
	*tally
	saver *streamSaver
	name  string
	batch []byte // archive entries that haven't been written yet

	infoBefore       jsapi.StreamInfo     // the stream just before the snapshot
	stateAtStart     jsapi.StreamState    // the leader's state when the snapshot began
	snapshotMessages uint64               // how many messages the snapshot had
	sequences        streamio.SequenceSet // of all copied messages
	saved            *savedStream         // the result

	subjectHashes map[uint64]bool // the subjects that the copy has; nil unless the stream replaces messages
	seed          maphash.Seed
}

// add counts m and appends it to the current batch, which is written to the backup once it is large enough.
func (c *streamCopy) add(m snapshot.Message) error {
	if err := c.tally.add(m); err != nil {
		return err
	}
	c.sequences.Add(m.Seq)
	if c.subjectHashes != nil { // only tracked for streams that replace messages; see addReplacements
		c.subjectHashes[maphash.String(c.seed, m.Subject)] = true
	}

	c.batch = m.AppendTo(c.batch)
	if len(c.batch) < batchBytes {
		return nil
	}
	return c.flush()
}

// flush compresses the current batch and writes it as one record.
func (c *streamCopy) flush() error {
	if len(c.batch) == 0 {
		return nil
	}
	block := s2.Encode(nil, c.batch)
	c.batch = c.batch[:0]
	return c.saver.writeMessages(block)
}

// addReplacements completes the copy of a stream in which a new message replaces older ones on its subject, such as a
// key-value bucket. It adds the messages that arrived while the snapshot was running. Without them, a key that was
// overwritten before the snapshot reached it would have no value at all. snapshotEnd is the snapshot's last sequence.
func (c *streamCopy) addReplacements(ctx context.Context, snapshotEnd uint64) error {
	client := c.saver.client
	subjects, lastSeq, err := client.Subjects(ctx, c.name)
	if err != nil {
		return err
	}

	// Copy the messages that arrived after the snapshot began.
	for next := snapshotEnd + 1; next <= lastSeq; next = c.last + 1 { // c.add advances c.last
		m, found, err := client.NextMessage(ctx, c.name, next)
		if err != nil {
			return err
		}
		if !found {
			break
		}
		if err := c.add(m); err != nil {
			return err
		}
	}

	// A key that was replaced yet again is still missing, and reading on in order might never catch up with it. So
	// fetch the last message of each missing subject.
	var latest []snapshot.Message
	for _, subject := range subjects {
		if c.subjectHashes[maphash.String(c.seed, subject)] { // the copy already has a message on this subject
			continue
		}
		m, found, err := client.Message(ctx, c.name, jsapi.Fields{"last_by_subj": subject})
		if err != nil {
			return err
		}
		if found {
			latest = append(latest, m)
			c.subjectHashes[maphash.String(c.seed, subject)] = true
		}
	}

	// The backup must have its messages in sequence order.
	slices.SortFunc(latest, func(a, b snapshot.Message) int { return cmp.Compare(a.Seq, b.Seq) })
	for _, m := range latest {
		if err := c.add(m); err != nil {
			return err
		}
	}
	return nil
}
