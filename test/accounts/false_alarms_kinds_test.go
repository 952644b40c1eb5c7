package accounts

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// tinyBlocks is a limit in bytes for which the server chooses its smallest blocks, of 32 kB.
const tinyBlocks = 120_000

// oddNames are valid for streams and consumers. Some look like the names of unibus, of the server's files, or of each other.
var oddNames = []string{
	"ORDERS", "orders", "ROOM_ops", "KV_UNIBUS_users", "_meta_", "_unibus", "__msgs__", "-rf", "%s%n%2F", `a'b"c$(x);|&`, "\x1b[31mred",
	"Größe-注文", "shop:ORDERS", "[a]{b}?~#", strings.Repeat("L", 255), strings.Repeat("L", 254) + "M", strings.Repeat("注", 85),
}

// churnKind is a kind of stream, with the way in which programs write to it.
type churnKind struct {
	name      string
	configure func(c *jetstream.StreamConfig, origin string) // origin is another stream of the same program
	write     func(ctx context.Context, s *churnStream) error
}

func churnKinds() []churnKind {
	type config = jetstream.StreamConfig
	plain := func(ctx context.Context, s *churnStream) error { return s.publish(ctx, s.topic(), s.payload()) }
	return []churnKind{
		{"limits", func(*config, string) {}, plain},
		{"small blocks", func(c *config, _ string) { c.MaxBytes = tinyBlocks }, plain},
		{"compressed", func(c *config, _ string) { c.MaxBytes, c.Compression = tinyBlocks, jetstream.S2Compression }, plain},
		{"expiring", func(c *config, _ string) { c.MaxAge, c.FirstSeq = 4*time.Second, 1000 }, plain},
		{"work queue", func(c *config, _ string) { c.Retention = jetstream.WorkQueuePolicy }, plain},
		{"interest", func(c *config, _ string) { c.Retention, c.MaxBytes = jetstream.InterestPolicy, tinyBlocks }, plain},
		{"memory", func(c *config, _ string) { c.Storage, c.MaxBytes = jetstream.MemoryStorage, tinyBlocks }, plain},
		{"mirror", func(c *config, origin string) { c.Subjects, c.Mirror = nil, &jetstream.StreamSource{Name: origin} }, nil},
		{"sources", func(c *config, origin string) { c.Sources = []*jetstream.StreamSource{{Name: origin}} }, plain},
		{"rollups", func(c *config, _ string) { c.AllowRollup, c.MaxMsgsPerSubject = true, 4 }, writeRollup},
		{"delete markers", func(c *config, _ string) {
			c.AllowMsgTTL, c.AllowRollup = true, true
			c.MaxAge, c.SubjectDeleteMarkerTTL = 20*time.Second, 2*time.Second
		}, writeWithTTL},
		{"schedules", func(c *config, _ string) { c.AllowMsgSchedules, c.AllowMsgTTL = true, true }, writeSchedule},
		{"counters", func(c *config, _ string) { c.AllowMsgCounter, c.MaxMsgsPerSubject = true, 2 }, writeIncrement},
		{"atomic batches", func(c *config, _ string) { c.AllowAtomicPublish = true }, writeBatch},
		{"bucket", nil, writeKey},
		{"object store", nil, writeObject},
	}
}

// churnStream is a stream that a program keeps changing. It need not exist.
type churnStream struct {
	js     jetstream.JetStream
	random *rand.Rand
	kind   churnKind
	name   string
	prefix string // of its subjects; for a bucket or an object store, its name

	mayWatch      bool // a watch makes a consumer with one replica
	hadOneReplica bool // at some time, so a restart may have emptied it if it is in memory
}

func (s *churnStream) create(ctx context.Context, replicas int, origin string) (err error) {
	s.hadOneReplica = s.hadOneReplica || replicas == 1
	switch s.kind.name {
	case "bucket":
		s.name = "KV_" + s.prefix
		_, err = s.js.CreateKeyValue(ctx, jetstream.KeyValueConfig{
			Bucket: s.prefix, Replicas: replicas, History: 2, TTL: 30 * time.Second, LimitMarkerTTL: time.Second,
		})
	case "object store":
		s.name = "OBJ_" + s.prefix
		_, err = s.js.CreateObjectStore(ctx, jetstream.ObjectStoreConfig{Bucket: s.prefix, Replicas: replicas, Compression: true})
	default:
		config := jetstream.StreamConfig{Name: s.name, Subjects: []string{s.prefix + ".>"}, Replicas: replicas}
		s.kind.configure(&config, origin)
		_, err = s.js.CreateStream(ctx, config)
	}
	return err
}

func (s *churnStream) topic() string { return fmt.Sprint(s.prefix, ".topic", s.random.IntN(4)) }

func (s *churnStream) payload() []byte {
	return bytes.Repeat(fmt.Appendf(nil, "%016x", s.random.Uint64()), 1+s.random.IntN(400))
}

// publish stores a message. header has names and values in turn.
func (s *churnStream) publish(ctx context.Context, subject string, data []byte, header ...string) error {
	response, err := s.js.Conn().RequestMsgWithContext(ctx, newChurnMessage(subject, data, header...))
	if err != nil {
		return err
	}

	// nats-server quotes the stream's name by Go's rules, so nats.go can't parse the acknowledgement if the name has a
	// control character.
	var ack struct {
		Seq   uint64
		Error *jetstream.APIError
	}
	err = json.Unmarshal(bytes.ReplaceAll(response.Data, []byte(`\x1b`), []byte(`\u001b`)), &ack)
	if err != nil || ack.Error != nil || ack.Seq == 0 {
		return fmt.Errorf("the message was not stored: %s", response.Data)
	}
	return nil
}

func newChurnMessage(subject string, data []byte, header ...string) *nats.Msg {
	m := &nats.Msg{Subject: subject, Data: data, Header: nats.Header{}}
	for n := 0; n < len(header); n += 2 {
		m.Header.Set(header[n], header[n+1])
	}
	return m
}

func writeRollup(ctx context.Context, s *churnStream) error {
	if choice := s.random.IntN(12); choice < 2 {
		return s.publish(ctx, s.topic(), s.payload(), jetstream.MsgRollup, []string{jetstream.MsgRollupSubject, jetstream.MsgRollupAll}[choice])
	}
	return s.publish(ctx, s.topic(), s.payload())
}

// writeWithTTL uses many subjects, because only the last message of a subject leaves a marker when it expires.
func writeWithTTL(ctx context.Context, s *churnStream) error {
	return s.publish(ctx, fmt.Sprint(s.topic(), ".", s.random.IntN(20)), s.payload(), jetstream.MsgTTLHeader, pickOne(s.random, "2s", "5s", "never"))
}

// writeSchedule often replaces a schedule that has not fired.
func writeSchedule(ctx context.Context, s *churnStream) error {
	when := pickOne(s.random, "@every 2s", "@at "+time.Now().Add(2*time.Second).UTC().Format(time.RFC3339), "@hourly")
	return s.publish(ctx, fmt.Sprint(s.prefix, ".schedule.", s.random.IntN(8)), []byte("due"),
		"Nats-Schedule", when, "Nats-Schedule-Target", s.topic(), "Nats-Schedule-TTL", pickOne(s.random, "3s", "1h"))
}

func writeIncrement(ctx context.Context, s *churnStream) error {
	return s.publish(ctx, s.topic(), nil, "Nats-Incr", fmt.Sprintf("%+d", s.random.IntN(9)-3))
}

// writeBatch abandons some of its batches, which the servers have then staged in files.
func writeBatch(ctx context.Context, s *churnStream) error {
	id, size := fmt.Sprint(s.random.Uint64()), 1+s.random.IntN(4)
	header := func(seq int) []string { return []string{"Nats-Batch-Id", id, "Nats-Batch-Sequence", fmt.Sprint(seq)} }
	for seq := 1; seq <= size; seq++ {
		if err := s.js.Conn().PublishMsg(newChurnMessage(s.topic(), s.payload(), header(seq)...)); err != nil {
			return err
		}
	}
	if s.random.IntN(30) == 0 {
		return nil
	}
	return s.publish(ctx, s.topic(), s.payload(), append(header(size+1), "Nats-Batch-Commit", "1")...)
}

func writeKey(ctx context.Context, s *churnStream) error {
	kv, err := s.js.KeyValue(ctx, s.prefix)
	if err != nil {
		return err
	}
	key := fmt.Sprint("key", s.random.IntN(8))
	switch choice := s.random.IntN(8); {
	case choice == 0:
		return kv.Delete(ctx, key)
	case choice == 1:
		return kv.Purge(ctx, key, jetstream.PurgeTTL(2*time.Second))
	case choice == 2 && s.mayWatch:
		return kv.PurgeDeletes(ctx, jetstream.DeleteMarkersOlderThan(-1))
	default:
		_, err = kv.Put(ctx, key, s.payload())
		return err
	}
}

func writeObject(ctx context.Context, s *churnStream) error {
	store, err := s.js.ObjectStore(ctx, s.prefix)
	if err != nil {
		return err
	}
	name := fmt.Sprint("object", s.random.IntN(4))
	if s.random.IntN(4) > 0 {
		_, err = store.PutBytes(ctx, name, bytes.Repeat(s.payload(), 1+s.random.IntN(50)))
	} else if err = store.Delete(ctx, name); errors.Is(err, jetstream.ErrObjectNotFound) {
		return nil
	}
	return err
}

func pickOne[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }
