package upstream

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/nats-io/nats-server/v2/server/archive"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// These tests cover what the backup of application accounts relies on (cli/unibusctl/internal/data/streamio).

func callAPI(nc *nats.Conn, subject, request string, into any) error {
	m, err := nc.Request(subject, []byte(request), 10*time.Second)
	if err != nil {
		return err
	}
	var failure struct {
		Error *jetstream.APIError `json:"error"`
	}
	if len(m.Data) == 0 {
		return nil
	}
	if err := json.Unmarshal(m.Data, &failure); err != nil {
		return err
	}
	if failure.Error != nil {
		return failure.Error
	}
	if into == nil {
		return nil
	}
	return json.Unmarshal(m.Data, into)
}

// A snapshot is an archive of state.json, messages and an empty entry. It lacks a key that is replaced while it is sent, so a
// backup must fetch the replacement. If this fails because the key is there, addReplacements is no longer needed.
func TestSnapshotLacksAReplacedMessage(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	nc := start(t, 1, "").connect(t, 0, "bus")
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "KV", Subjects: []string{"k.*"}, MaxMsgsPerSubject: 1}); err != nil {
		t.Fatal(err)
	}
	put := func(key string, value []byte) {
		if _, err := js.Publish(t.Context(), "k."+key, value); err != nil {
			t.Fatal(err)
		}
	}
	// The compressor reads ahead by a block of 1 MiB for each processor, and a few more.
	noise := make([]byte, 512<<10)
	random := rand.NewChaCha8([32]byte{})
	fillers := 2 * (runtime.NumCPU() + 8)
	for n := range fillers {
		_, _ = random.Read(noise)
		put(fmt.Sprint(n), noise)
	}
	put("hot", []byte("old"))
	sub, err := nc.SubscribeSync(nc.NewInbox())
	if err != nil {
		t.Fatal(err)
	}
	request := fmt.Sprintf(`{"deliver_subject":%q,"no_consumers":true,"window_size":1024}`, sub.Subject)
	if err := callAPI(nc, "$JS.API.STREAM.SNAPSHOT.KV", request, nil); err != nil {
		t.Fatal(err)
	}
	put("hot", []byte("new"))
	var compressed bytes.Buffer
	for {
		m, err := sub.NextMsg(10 * time.Second)
		if err != nil {
			t.Fatal(err)
		}
		if len(m.Data) == 0 {
			break
		}
		compressed.Write(m.Data)
		_ = m.Respond(nil) // the last chunk wants no acknowledgement
	}
	var names []string
	for entries := archive.NewReader(s2.NewReader(&compressed)); ; {
		e, err := entries.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		names = append(names, e.Name)
	}
	if len(names) != fillers+2 || names[0] != "state.json" || names[len(names)-1] != "" || slices.Contains(names, "k.hot") {
		t.Errorf("the snapshot has %q", names)
	}
}

// A sourced message names its origin, its position there and, as the sixth word, the origin's identity (streamio/sources.go).
func TestSourceHeaderEndsWithAnIdentity(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	js, err := jetstream.New(start(t, 1, "").connect(t, 0, "bus"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "ORIGIN", Subjects: []string{"a"}, FirstSeq: 7}); err != nil {
		t.Fatal(err)
	}
	if _, err := js.Publish(t.Context(), "a", nil); err != nil {
		t.Fatal(err)
	}
	sourced, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "SOURCED", Sources: []*jetstream.StreamSource{{Name: "ORIGIN"}}})
	if err != nil {
		t.Fatal(err)
	}
	var m *jetstream.RawStreamMsg
	cluster.WaitFor(t, time.Minute, "the message", func() (err error) {
		m, err = sourced.GetMsg(t.Context(), 1)
		return err
	})
	if words := strings.Fields(m.Header.Get("Nats-Stream-Source")); len(words) != 6 || strings.Join(words[:5], " ") != "ORIGIN 7 > > a" {
		t.Errorf("the header is %q", words)
	}
}

// beginRestore returns the subject for the chunks of a new stream.
func beginRestore(t *testing.T, nc *nats.Conn, name, retention string, replicas int) (subject string) {
	t.Helper()
	request := fmt.Sprintf(`{"config":{"name":%[1]q,"subjects":[%[1]q],"storage":"file","retention":%q,"num_replicas":%d},"state":{}}`,
		name, retention, replicas)
	var response struct {
		Subject string `json:"deliver_subject"`
	}
	if err := callAPI(nc, "$JS.API.STREAM.RESTORE."+name, request, &response); err != nil {
		t.Fatalf("restore %s: %v", name, err)
	}
	return response.Subject
}

// archiveOfJobs returns an archive with three messages and with consumers that have each acknowledged the given number.
func archiveOfJobs(t *testing.T, subject string, acked map[string]int) []byte {
	t.Helper()
	var out bytes.Buffer
	compressor := s2.NewWriter(&out)
	entries := archive.NewWriter(compressor)
	add := func(name string, seq uint64, data string) {
		header := &archive.Header{Name: name, Sequence: seq, PayloadSize: int64(len(data))}
		if seq > 0 {
			header.Timestamp = time.Now().UnixNano()
		}
		if err := entries.WriteHeader(header); err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(entries, data); err != nil {
			t.Fatal(err)
		}
	}
	add("state.json", 0, fmt.Sprintf(`{"messages":3,"first_seq":1,"last_seq":3,"consumer_count":%d}`, len(acked)))
	for name, count := range acked {
		add("consumers/"+name, 0, fmt.Sprintf(`{"config":{"name":%[1]q,"durable_name":%[1]q,"ack_policy":"explicit"},`+
			`"state":{"delivered":{"consumer_seq":%[2]d,"stream_seq":%[2]d},"ack_floor":{"consumer_seq":%[2]d,"stream_seq":%[2]d}}}`, name, count))
	}
	for seq := range uint64(3) {
		add(subject, seq+1, "job")
	}
	add("", 0, "")
	if err := compressor.Close(); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

// A restore that is abandoned keeps its name taken, with no message, until the stream is deleted. The next one then creates the
// consumers of its archive at their positions, and a third is refused.
func TestRestoreAfterAnAbandonedOne(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	nc := start(t, 3, "").connect(t, 0, "bus")
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	createReplicatedStream(t, js, jetstream.StreamConfig{Name: "FIRST"})
	for name, replicas := range map[string]int{"ONE": 1, "THREE": 3} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ended, err := nc.SubscribeSync("$JS.EVENT.ADVISORY.STREAM.RESTORE_COMPLETE." + name)
			if err != nil {
				t.Fatal(err)
			}
			beginRestore(t, nc, name, "limits", replicas)
			if _, err := ended.NextMsg(time.Minute); err != nil {
				t.Fatal(err)
			}
			again := fmt.Sprintf(`{"config":{"name":%q,"storage":"file"},"state":{}}`, name)
			wantTaken := func() {
				var refusal *jetstream.APIError
				if err := callAPI(nc, "$JS.API.STREAM.RESTORE."+name, again, nil); !errors.As(err, &refusal) || refusal.ErrorCode != 10130 {
					t.Fatalf("a restore over it: %v", err)
				}
			}
			wantTaken()
			cluster.WaitFor(t, time.Minute, "an empty stream, or with one replica only its name", func() error {
				var info jetstream.StreamInfo
				err := callAPI(nc, "$JS.API.STREAM.INFO."+name, "", &info)
				isGone := replicas == 1 && errors.Is(err, jetstream.ErrStreamNotFound)
				isEmpty := replicas == 3 && err == nil && info.State.LastSeq == 0 && info.Cluster.Leader != ""
				if !isGone && !isEmpty {
					return fmt.Errorf("%+v: %w", info, err)
				}
				return nil
			})
			if err := callAPI(nc, "$JS.API.STREAM.DELETE."+name, "", nil); err != nil {
				t.Fatal(err)
			}
			chunks := beginRestore(t, nc, name, "limits", replicas)
			for _, chunk := range []string{string(archiveOfJobs(t, name, map[string]int{"worker": 2})), ""} {
				if err := callAPI(nc, chunks, chunk, nil); err != nil {
					t.Fatal(err)
				}
			}
			cluster.WaitFor(t, time.Minute, "the consumer, with one job left", func() error {
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				c, err := js.Consumer(ctx, name, "worker")
				if err == nil && c.CachedInfo().NumPending != 1 {
					err = fmt.Errorf("%+v", c.CachedInfo())
				}
				return err
			})
			wantTaken()
		})
	}
}
