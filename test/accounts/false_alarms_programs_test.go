package accounts

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
)

const (
	churnCallTimeout = 4 * time.Second
	churnPause       = 150 * time.Millisecond
)

// churnProgram does to its streams whatever NATS allows, in a random order. Many of its requests fail, because a node is down or
// the stream does not allow them, and it just goes on.
type churnProgram struct {
	js      jetstream.JetStream
	random  *rand.Rand
	scales  bool // otherwise its streams and consumers always have three replicas
	streams []*churnStream
	names   []string       // for its streams, at least one more than it has
	done    map[string]int // how often each change has succeeded
	refused map[string]error

	areOutagesOver *atomic.Bool
	replicasOf     func(ctx context.Context, stream string) []sys.ReplicaState // only for a program that scales
}

// churnChange is something that a program does to a stream that exists.
type churnChange struct {
	name   string
	weight int
	apply  func(p *churnProgram, ctx context.Context, s *churnStream, handle jetstream.Stream) error
}

func churnChanges() []churnChange {
	return []churnChange{
		{"write", 80, (*churnProgram).write},
		{"consume", 25, (*churnProgram).consume},
		{"set a consumer", 12, (*churnProgram).setConsumer},
		{"delete a consumer", 3, (*churnProgram).deleteConsumer},
		{"delete a message", 8, (*churnProgram).deleteMessage},
		{"erase a message", 8, (*churnProgram).eraseMessage},
		{"purge", 6, (*churnProgram).purge},
		{"rewrite the settings", 12, (*churnProgram).rewrite},
		{"change the settings", 8, (*churnProgram).reconfigure},
		{"scale", 6, (*churnProgram).scale},
		{"elect", 2, (*churnProgram).elect},
		{"outgrow the log", 1, (*churnProgram).outgrowLog},
		{"snapshot and restore", 2, (*churnProgram).snapshotAndRestore},
		{"delete", 2, (*churnProgram).delete},
	}
}

// errNotApplicable means that a change has nothing to act on.
var errNotApplicable = errors.New("not applicable")

func (p *churnProgram) run(running, test context.Context) {
	var weighted []churnChange
	for _, change := range churnChanges() {
		weighted = append(weighted, slices.Repeat([]churnChange{change}, change.weight)...)
	}
	for ; running.Err() == nil; cluster.Wait(running, churnPause) {
		s, change := pickOne(p.random, p.streams...), pickOne(p.random, weighted...)
		ctx, cancel := context.WithTimeout(test, churnCallTimeout)
		handle, err := p.js.Stream(ctx, s.name)
		cancel()
		switch {
		case errors.Is(err, jetstream.ErrStreamNotFound):
			p.count("create", p.create(test, s))
		case err == nil:
			p.count(change.name, change.apply(p, test, s, handle))
		}
	}
}

func (p *churnProgram) count(what string, err error) {
	if err == nil {
		p.done[what]++
	} else if !errors.Is(err, errNotApplicable) {
		p.refused[what] = err
	}
}

// try makes one attempt of a request.
func try(ctx context.Context, request func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, churnCallTimeout)
	defer cancel()
	return request(ctx)
}

// create gives a stream a name that another kind may have had. The first stream of a program is the origin of its copies.
func (p *churnProgram) create(ctx context.Context, s *churnStream) error {
	replicas := 3
	if p.scales {
		replicas = pickOne(p.random, 3, 3, 3, 1, 2)
	}
	return try(ctx, func(ctx context.Context) error { return s.create(ctx, replicas, p.streams[0].name) })
}

// mayShortenReplica reports whether creating this stream again, or a consumer of it, could make a node that is away drop messages.
// Its warning and its restart would then be right: see TestChangesDuringAnAbsenceLoseNoMessage.
func (p *churnProgram) mayShortenReplica(handle jetstream.Stream) bool {
	return handle.CachedInfo().Config.Retention == jetstream.InterestPolicy && !p.areOutagesOver.Load()
}

// hasOneReplica reports whether only one server holds the stream. The settings alone don't tell, because the other
// replicas stay for a moment after the stream has been scaled down.
func hasOneReplica(handle jetstream.Stream) bool {
	info := handle.CachedInfo()
	return info.Config.Replicas == 1 && len(info.Cluster.Replicas) == 0
}

func (p *churnProgram) delete(ctx context.Context, s *churnStream, handle jetstream.Stream) error {
	if p.mayShortenReplica(handle) {
		return errNotApplicable
	}
	if err := p.deleteForSure(ctx, s); err != nil || s == p.streams[0] {
		return err
	}
	isTaken := func(name string) bool {
		return slices.ContainsFunc(p.streams, func(other *churnStream) bool { return other != s && other.name == name })
	}
	if name := pickOne(p.random, p.names...); s.kind.configure != nil && !isTaken(name) {
		s.name = name
	}
	return nil
}

func (p *churnProgram) deleteForSure(ctx context.Context, s *churnStream) error {
	return cluster.Poll(ctx, func(ctx context.Context) error {
		err := try(ctx, func(ctx context.Context) error { return p.js.DeleteStream(ctx, s.name) })
		if errors.Is(err, jetstream.ErrStreamNotFound) {
			return nil
		}
		return err
	})
}

func (p *churnProgram) write(ctx context.Context, s *churnStream, _ jetstream.Stream) (err error) {
	if s.kind.write == nil {
		return errNotApplicable
	}
	for n := 1 + p.random.IntN(5); n > 0 && err == nil; n-- {
		err = try(ctx, func(ctx context.Context) error { return s.kind.write(ctx, s) })
	}
	p.count("write: "+s.kind.name, err)
	return err
}

// outgrowLog stores over 8 MiB, after which the servers take a Raft snapshot, and removes that again.
func (p *churnProgram) outgrowLog(ctx context.Context, s *churnStream, handle jetstream.Stream) (err error) {
	if config := handle.CachedInfo().Config; config.MaxBytes > 0 || !slices.Contains(config.Subjects, s.prefix+".>") {
		return errNotApplicable
	}
	subject, data := s.prefix+".ballast", make([]byte, 900_000)
	for n := range data {
		data[n] = byte(p.random.Uint32()) // or the log would compress it
	}
	for n := 0; n < 10 && err == nil; n++ {
		err = try(ctx, func(ctx context.Context) error { return s.publish(ctx, subject, data) })
	}
	return errors.Join(err, try(ctx, func(ctx context.Context) error { return handle.Purge(ctx, jetstream.WithPurgeSubject(subject)) }))
}

func (p *churnProgram) pickConsumerName() string {
	return pickOne(p.random, "worker", oddNames[9], oddNames[len(oddNames)-1])
}

func (p *churnProgram) setConsumer(ctx context.Context, _ *churnStream, handle jetstream.Stream) error {
	if p.mayShortenReplica(handle) {
		return errNotApplicable
	}
	config := jetstream.ConsumerConfig{Durable: p.pickConsumerName(), AckWait: time.Second, MaxDeliver: pickOne(p.random, -1, 2)}
	isLimits := handle.CachedInfo().Config.Retention == jetstream.LimitsPolicy
	if handle.CachedInfo().Config.Retention == jetstream.WorkQueuePolicy {
		config.Durable = "worker" // it allows only one
	}
	if isLimits {
		config.DeliverPolicy = pickOne(p.random, jetstream.DeliverAllPolicy, jetstream.DeliverAllPolicy, jetstream.DeliverNewPolicy, jetstream.DeliverLastPolicy)
		config.AckPolicy = pickOne(p.random, jetstream.AckExplicitPolicy, jetstream.AckExplicitPolicy, jetstream.AckAllPolicy, jetstream.AckNonePolicy)
		config.MemoryStorage = p.random.IntN(6) == 0
	}
	if !p.scales {
		config.Replicas = 3 // an ephemeral consumer would have one
	} else if isLimits {
		config.Replicas = pickOne(p.random, 0, 0, 1)
	}
	return try(ctx, func(ctx context.Context) (err error) {
		if old, err := handle.Consumer(ctx, config.Durable); err == nil { // whose policies cannot change
			was := old.CachedInfo().Config
			config.DeliverPolicy, config.AckPolicy = was.DeliverPolicy, was.AckPolicy
			config.MemoryStorage = was.MemoryStorage
		}
		switch p.random.IntN(8) {
		case 0:
			config.Durable, config.InactiveThreshold = "", 3*time.Second
			_, err = handle.CreateConsumer(ctx, config)
		case 1:
			config.Durable, config.DeliverSubject = "pushed", "nobody.listens"
			_, err = handle.CreateOrUpdatePushConsumer(ctx, config)
		case 2:
			_, err = handle.PauseConsumer(ctx, config.Durable, time.Now().Add(3*time.Second))
		default:
			_, err = handle.CreateOrUpdateConsumer(ctx, config)
		}
		return err
	})
}

func (p *churnProgram) deleteConsumer(ctx context.Context, _ *churnStream, handle jetstream.Stream) error {
	if p.mayShortenReplica(handle) {
		return errNotApplicable
	}
	return try(ctx, func(ctx context.Context) error { return handle.DeleteConsumer(ctx, p.pickConsumerName()) })
}

func (p *churnProgram) consume(ctx context.Context, _ *churnStream, handle jetstream.Stream) error {
	return try(ctx, func(ctx context.Context) error {
		consumer, err := handle.Consumer(ctx, pickOne(p.random, "worker", p.pickConsumerName()))
		if err != nil {
			return err
		}
		batch, err := consumer.Fetch(40, jetstream.FetchMaxWait(200*time.Millisecond))
		if err != nil {
			return err
		}
		for m := range batch.Messages() {
			err = errors.Join(err, pickOne(p.random, m.Ack, m.Ack, m.Ack, m.Ack, m.Term, m.Nak, m.InProgress)())
		}
		return errors.Join(err, batch.Error())
	})
}

func (p *churnProgram) deleteMessage(ctx context.Context, _ *churnStream, handle jetstream.Stream) error {
	return try(ctx, func(ctx context.Context) error { return handle.DeleteMsg(ctx, p.pickSequence(handle)) })
}

func (p *churnProgram) eraseMessage(ctx context.Context, _ *churnStream, handle jetstream.Stream) error {
	return try(ctx, func(ctx context.Context) error { return handle.SecureDeleteMsg(ctx, p.pickSequence(handle)) })
}

func (p *churnProgram) pickSequence(handle jetstream.Stream) uint64 {
	state := handle.CachedInfo().State
	first := min(state.FirstSeq, state.LastSeq)
	return pickOne(p.random, first, state.LastSeq, first+p.random.Uint64N(state.LastSeq-first+1))
}

func (p *churnProgram) purge(ctx context.Context, s *churnStream, handle jetstream.Stream) error {
	options := pickOne(p.random,
		nil,
		[]jetstream.StreamPurgeOpt{jetstream.WithPurgeSubject(s.topic())},
		[]jetstream.StreamPurgeOpt{jetstream.WithPurgeSequence(p.pickSequence(handle))},
		[]jetstream.StreamPurgeOpt{jetstream.WithPurgeSequence(handle.CachedInfo().State.LastSeq + 100)},
	)
	// Only with one replica: with more, a crash after this purge makes the replicas differ, and the warning would be right: see
	// TestReplaySkipsPurgeThatKeeps.
	if hasOneReplica(handle) && p.random.IntN(2) == 0 {
		options = []jetstream.StreamPurgeOpt{jetstream.WithPurgeKeep(3)}
	}
	return try(ctx, func(ctx context.Context) error { return handle.Purge(ctx, options...) })
}

func (p *churnProgram) update(ctx context.Context, config jetstream.StreamConfig) error {
	return try(ctx, func(ctx context.Context) error {
		_, err := p.js.UpdateStream(ctx, config)
		return err
	})
}

// rewrite stores the same settings again, as many programs do at each start.
func (p *churnProgram) rewrite(ctx context.Context, _ *churnStream, handle jetstream.Stream) error {
	return p.update(ctx, handle.CachedInfo().Config)
}

// reconfigure may lower a limit only for a moment, after which nothing in the settings explains the messages that are gone.
func (p *churnProgram) reconfigure(ctx context.Context, _ *churnStream, handle jetstream.Stream) error {
	was := handle.CachedInfo().Config
	config := was
	choice := p.random.IntN(6)
	// Changes of settings are not entries in a stream's log. A replica that catches up or replays applies them at a different
	// message than the other replicas. It then really has different messages, and the warning would be right.
	if !hasOneReplica(handle) && !p.areOutagesOver.Load() {
		choice = pickOne(p.random, 4, 6)
	}
	switch choice {
	case 0:
		config.MaxMsgs = pickOne[int64](p.random, -1, 5, 200)
	case 1:
		config.MaxMsgsPerSubject = pickOne[int64](p.random, -1, 1, 10)
	case 2:
		config.MaxAge, config.Duplicates = pickOne(p.random, 0, time.Second, time.Minute), time.Second
	case 3:
		config.MaxBytes = pickOne[int64](p.random, tinyBlocks/4, tinyBlocks, 20<<20)
	case 4:
		config.Compression = pickOne(p.random, jetstream.NoCompression, jetstream.S2Compression)
	case 5:
		config.Retention = pickOne(p.random, jetstream.LimitsPolicy, jetstream.InterestPolicy)
	case 6:
		config.Description, config.MaxMsgSize = fmt.Sprint(p.random.Uint64()), pickOne[int32](p.random, -1, 1<<20)
	}
	if err := p.update(ctx, config); err != nil || p.random.IntN(3) == 0 {
		return err
	}
	return p.update(ctx, was)
}

// scale goes from three replicas to one, to two, and to three again.
func (p *churnProgram) scale(ctx context.Context, s *churnStream, handle jetstream.Stream) error {
	if !p.scales {
		return errNotApplicable
	}
	config := handle.CachedInfo().Config
	config.Replicas = config.Replicas%3 + 1
	s.hadOneReplica = s.hadOneReplica || config.Replicas == 1
	err := p.update(ctx, config)
	p.count(fmt.Sprint("scale to ", config.Replicas), err)

	// A request that timed out may have taken effect too.
	if config.Replicas > 1 && config.Retention == jetstream.InterestPolicy {
		return errors.Join(err, p.dropIncompleteReplicas(ctx, s, config))
	}
	return err
}

// dropIncompleteReplicas scales an interest stream back to one replica, unless the servers show that its new replicas
// are complete. Those can really lose messages, and a warning would then be right: see "Scale up an interest stream" in
// docs/programs/stream-failures.md.
func (p *churnProgram) dropIncompleteReplicas(ctx context.Context, s *churnStream, config jetstream.StreamConfig) error {
	isComplete := false
	_ = try(ctx, func(ctx context.Context) error { // after a timeout, isComplete stays false
		return cluster.Poll(ctx, func(ctx context.Context) error {
			replicas := p.replicasOf(ctx, s.name)
			isBehind := func(r sys.ReplicaState) bool { return r.LastSeq != replicas[0].LastSeq }
			if len(replicas) != config.Replicas || slices.ContainsFunc(replicas, isBehind) {
				return errors.New("the replicas are still being copied")
			}
			isComplete = !slices.ContainsFunc(replicas, func(r sys.ReplicaState) bool { return r.Messages != replicas[0].Messages })
			return nil
		})
	})
	if isComplete {
		return nil
	}

	p.count("drop the replicas of an interest stream", nil)
	config.Replicas, s.hadOneReplica = 1, true
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute) // long enough for an outage
	defer cancel()
	return cluster.Poll(ctx, func(ctx context.Context) error { return p.update(ctx, config) })
}

// deleteEmptiedStreams deletes the memory streams that have had only one replica. A restart really empties those, so
// deleting them leaves no reason for a warning.
func (p *churnProgram) deleteEmptiedStreams(ctx context.Context) (err error) {
	for _, s := range p.streams {
		if s.kind.name == "memory" && s.hadOneReplica {
			err = errors.Join(err, p.deleteForSure(ctx, s))
		}
	}
	return err
}

func (p *churnProgram) elect(ctx context.Context, s *churnStream, _ jetstream.Stream) error {
	return p.request(ctx, "$JS.API.STREAM.LEADER.STEPDOWN."+s.name, nil, nil)
}

// request sends a request of the JetStream API for which nats.go has no call. into may be nil.
func (p *churnProgram) request(ctx context.Context, subject string, data []byte, into any) error {
	return try(ctx, func(ctx context.Context) error {
		m, err := p.js.Conn().RequestWithContext(ctx, subject, data)
		if err != nil || len(m.Data) == 0 {
			return err
		}
		var response struct{ Error *jetstream.APIError }
		if err := json.Unmarshal(m.Data, &response); err != nil {
			return err
		}
		if response.Error != nil {
			return response.Error
		}
		if into == nil {
			return nil
		}
		return json.Unmarshal(m.Data, into)
	})
}

// streamSnapshot is what nats backup stream saves.
type streamSnapshot struct {
	Config json.RawMessage `json:"config"`
	State  json.RawMessage `json:"state"`
	chunks [][]byte
}

// snapshotAndRestore does what the nats CLI does to back up a stream and to restore it. The stream has more messages in between,
// and so goes back in time.
func (p *churnProgram) snapshotAndRestore(ctx context.Context, s *churnStream, handle jetstream.Stream) error {
	if p.mayShortenReplica(handle) {
		return errNotApplicable
	}
	// A replica could really lose messages, and the warning would be right: see TestRestoredInterestStreamLosesMessages in test/upstream.
	info := handle.CachedInfo()
	if info.Config.Retention == jetstream.InterestPolicy && info.Config.Replicas > 1 && info.State.Consumers > 1 {
		return errNotApplicable
	}
	snapshot, err := p.takeSnapshot(ctx, s.name)
	if err != nil {
		return err
	}
	_ = p.write(ctx, s, handle) // not every stream takes writes
	if err := p.deleteForSure(ctx, s); err != nil {
		return err
	}
	if err := p.restoreSnapshot(ctx, s.name, snapshot); err != nil {
		return errors.Join(err, p.deleteForSure(ctx, s)) // a half-restored stream would rightly cause a warning
	}
	return nil
}

func (p *churnProgram) takeSnapshot(ctx context.Context, name string) (snapshot streamSnapshot, err error) {
	sub, err := p.js.Conn().SubscribeSync(nats.NewInbox())
	if err != nil {
		return snapshot, err
	}
	defer func() { _ = sub.Unsubscribe() }()
	err = p.request(ctx, "$JS.API.STREAM.SNAPSHOT."+name, fmt.Appendf(nil, `{"deliver_subject":%q}`, sub.Subject), &snapshot)
	for err == nil {
		var m *nats.Msg
		if m, err = sub.NextMsg(churnCallTimeout); err != nil {
			break
		}
		if status := m.Header.Get("Status"); len(m.Data) == 0 && status != "" && status != "204" {
			return snapshot, fmt.Errorf("the snapshot has ended with status %s", status)
		}
		if len(m.Data) == 0 {
			break
		}
		snapshot.chunks = append(snapshot.chunks, m.Data)
		if m.Reply != "" {
			err = m.Respond(nil)
		}
	}
	return snapshot, err
}

func (p *churnProgram) restoreSnapshot(ctx context.Context, name string, snapshot streamSnapshot) error {
	request, err := json.Marshal(snapshot)
	if err != nil {
		return err
	}
	var response struct {
		Subject string `json:"deliver_subject"`
	}
	err = p.request(ctx, "$JS.API.STREAM.RESTORE."+name, request, &response)
	for _, chunk := range append(snapshot.chunks, nil) { // an empty one ends it
		if err == nil {
			err = p.request(ctx, response.Subject, chunk, nil)
		}
	}
	return err
}
