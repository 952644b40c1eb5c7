package queues

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
)

// requestTimeout limits each request to the servers.
const requestTimeout = 2 * time.Second

// serverAPI makes the requests to JetStream.
type serverAPI struct {
	nc *nats.Conn
	js jetstream.JetStream
}

func newServerAPI(nc *nats.Conn) serverAPI { return serverAPI{nc, stream.JetStream(nc)} }

// call sends one request to the JetStream API and decodes the response. It is used instead of the nats.go helpers,
// which would fetch the stream's info first and read messages from any replica.
func (a serverAPI) call(ctx context.Context, subject string, request, response any) error {
	m, err := a.request(ctx, subject, request)
	if err != nil {
		return err
	}

	var failure struct {
		Error *jetstream.APIError `json:"error"`
	}
	if err := json.Unmarshal(m.Data, &failure); err != nil {
		return err
	}
	if failure.Error != nil {
		return failure.Error
	}
	return json.Unmarshal(m.Data, response)
}

// request sends request as JSON to a JetStream API subject, given without its prefix, and returns the raw reply. A nil
// request is sent as an empty body.
func (a serverAPI) request(ctx context.Context, subject string, request any) (m *nats.Msg, err error) {
	var body []byte
	if request != nil {
		if body, err = json.Marshal(request); err != nil {
			return nil, err
		}
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return a.nc.RequestWithContext(ctx, "$JS.API."+subject, body)
}

func (a serverAPI) countConsumers(ctx context.Context) (int, error) {
	var info jetstream.AccountInfo
	err := a.call(ctx, "INFO", nil, &info)
	return info.Consumers, err
}

// consumerNames returns the server-side names of all of a room's consumers, reading as many pages as needed.
func (a serverAPI) consumerNames(ctx context.Context, room bus.RoomID) (names []string, err error) {
	for {
		var page struct {
			Total     int      `json:"total"`
			Consumers []string `json:"consumers"`
		}
		err := a.call(ctx, "CONSUMER.NAMES."+protocol.RoomStream(room), map[string]int{"offset": len(names)}, &page)
		names = append(names, page.Consumers...)
		if err != nil || len(page.Consumers) == 0 || len(names) >= page.Total {
			return names, err
		}
	}
}

// queueIDs returns the queues of a room, sorted by name.
func (a serverAPI) queueIDs(ctx context.Context, room bus.RoomID) (ids []queueID, err error) {
	names, err := a.consumerNames(ctx, room)
	slices.Sort(names)
	for _, name := range names {
		if id, ok := parseQueueID(protocol.RoomStream(room), name); ok {
			ids = append(ids, id)
		}
	}
	return ids, err
}

// errNoLeader is returned for a consumer that is electing a leader. Its info is unusable then, because all counts are
// zero.
var errNoLeader = errors.New("the queue has no leader")

func (a serverAPI) consumerInfo(ctx context.Context, id queueID) (*jetstream.ConsumerInfo, error) {
	return a.infoOf(ctx, id.stream()+"."+id.consumer())
}

// infoOf returns the info of any consumer. target is STREAM.CONSUMER.
func (a serverAPI) infoOf(ctx context.Context, target string) (*jetstream.ConsumerInfo, error) {
	info := new(jetstream.ConsumerInfo)
	if err := a.call(ctx, "CONSUMER.INFO."+target, nil, info); err != nil {
		return nil, err
	}
	if info.Cluster == nil || info.Cluster.Leader == "" {
		return nil, errNoLeader
	}
	return info, nil
}

func (a serverAPI) streamInfo(ctx context.Context, room bus.RoomID) (info jetstream.StreamInfo, err error) {
	err = a.call(ctx, "STREAM.INFO."+protocol.RoomStream(room), nil, &info)
	return info, err
}

func (a serverAPI) streamState(ctx context.Context, room bus.RoomID) (jetstream.StreamState, error) {
	info, err := a.streamInfo(ctx, room)
	return info.State, err
}

// subjectPage is a part of the subjects that a stream stores.
type subjectPage struct {
	Total int `json:"total"`
	State struct {
		Subjects map[string]uint64 `json:"subjects"`
	} `json:"state"`
}

func (a serverAPI) subjectPage(ctx context.Context, room bus.RoomID, filter string, offset int) (page subjectPage, err error) {
	err = a.call(ctx, "STREAM.INFO."+protocol.RoomStream(room), map[string]any{"subjects_filter": filter, "offset": offset}, &page)
	return page, err
}

func (a serverAPI) countSubjects(ctx context.Context, room bus.RoomID, filter string) (int, error) {
	page, err := a.subjectPage(ctx, room, filter, math.MaxInt32) // with this offset the server sends only the count, and no list
	return page.Total, err
}

// subjects returns the subjects that match a filter and have a message.
func (a serverAPI) subjects(ctx context.Context, room bus.RoomID, filter string) (all []string, err error) {
	for {
		page, err := a.subjectPage(ctx, room, filter, len(all))
		all = slices.AppendSeq(all, maps.Keys(page.State.Subjects))
		if err != nil || len(page.State.Subjects) == 0 || len(all) >= page.Total {
			return all, err
		}
	}
}

// storedMessage is a message of a room's stream.
type storedMessage struct {
	Subject string    `json:"subject"`
	Seq     uint64    `json:"seq"`
	Header  []byte    `json:"hdrs"`
	Data    []byte    `json:"data"`
	Time    time.Time `json:"time"`
}

func (m *storedMessage) decode() stream.Message {
	header, _ := nats.DecodeHeadersMsg(m.Header) // nil if it has none
	return stream.Message{Subject: m.Subject, Sequence: m.Seq, At: m.Time, Header: header, Data: m.Data}
}

// messageQuery selects one message of a stream.
type messageQuery struct {
	Seq   uint64 `json:"seq,omitempty"`
	Next  string `json:"next_by_subj,omitempty"` // the first one from Seq on that matches this filter
	Last  string `json:"last_by_subj,omitempty"`
	Batch int    `json:"batch,omitempty"`

	StartTime *time.Time `json:"start_time,omitempty"` // selects the first message from that time on
}

// getMessage reads a message from the leader of a room's stream. It returns nil if there is none.
func (a serverAPI) getMessage(ctx context.Context, room bus.RoomID, q messageQuery) (*storedMessage, error) {
	var response struct {
		Message *storedMessage `json:"message"`
	}
	err := a.call(ctx, "STREAM.MSG.GET."+protocol.RoomStream(room), q, &response)
	if errors.Is(err, jetstream.ErrMsgNotFound) {
		return nil, nil
	}
	return response.Message, err
}

// getMessageWithRecheck is like getMessage, but asks a second time before it returns nil, because the caller then gives
// up on a job. A server that is stopping answers "no message found" to a read that its closing store has interrupted.
func (a serverAPI) getMessageWithRecheck(ctx context.Context, room bus.RoomID, q messageQuery) (*storedMessage, error) {
	if m, err := a.getMessage(ctx, room, q); m != nil || err != nil {
		return m, err
	}
	return a.getMessage(ctx, room, q)
}

// These limit one call of readBatch.
const (
	maxReadMessages = 256
	maxReadBytes    = 1 << 20
)

// readBatch returns the next messages from seq on that match a filter, up to limit. The result is empty only if the leader has
// no such message. It may include a message that the leader has deleted a moment ago.
func (a serverAPI) readBatch(ctx context.Context, room bus.RoomID, filter string, seq, limit uint64) ([]stream.Message, error) {
	requestCtx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	request := map[string]any{"seq": seq, "next_by_subj": filter, "batch": min(limit, maxReadMessages), "max_bytes": maxReadBytes}
	if messages, _, err := stream.DirectGet(requestCtx, a.nc, protocol.RoomStream(room), request); err == nil && len(messages) > 0 {
		return messages, nil
	}

	// Ask the leader, because the replica that got the direct get may lag or be down.
	m, err := a.getMessage(ctx, room, messageQuery{Seq: seq, Next: filter})
	if m == nil {
		return nil, err
	}
	return []stream.Message{m.decode()}, err
}

// scan calls do for each of a room's messages from seq on that matches filter, until do returns false or an error.
func (a serverAPI) scan(ctx context.Context, room bus.RoomID, filter string, seq uint64, do func(stream.Message) (more bool, err error)) error {
	for {
		messages, err := a.readBatch(ctx, room, filter, seq, maxReadMessages)
		if err != nil || len(messages) == 0 {
			return err
		}
		for _, m := range messages {
			if more, err := do(m); err != nil || !more {
				return err
			}
			seq = m.Sequence + 1
		}
	}
}

// nextJob returns the first message in a room's stream, from seq on, that matches one of a queue's subject filters. It
// returns nil if there is none. A query takes only one filter, so nextJob asks once for each and keeps the earliest
// result.
func (a serverAPI) nextJob(ctx context.Context, room bus.RoomID, filters []string, seq uint64) (first *storedMessage, err error) {
	for _, filter := range filters {
		m, err := a.getMessage(ctx, room, messageQuery{Seq: seq, Next: filter})
		if err != nil {
			return nil, err
		}
		if m != nil && (first == nil || m.Seq < first.Seq) {
			first = m
		}
	}
	return first, nil
}

// countJobs returns how many messages in a room's stream, from seq on, match any of a queue's subject filters.
func (a serverAPI) countJobs(ctx context.Context, room bus.RoomID, filters []string, seq uint64) (uint64, error) {
	// The server counts one filter at a time, and filters may overlap. So use inclusion and exclusion, as in |A or B| =
	// |A| + |B| - |A and B|. terms maps each filter to the factor by which its count is multiplied.
	terms, ok := countTerms(filters)

	// Only filters that an earlier release stored can need too many terms. Count all messages then: the result may be too
	// high, but never makes it look as if jobs were lost.
	if !ok {
		terms = map[string]int64{">": 1}
	}

	var count int64
	for filter, factor := range terms {
		// Fetch the first match, whose header tells how many more follow it.
		m, err := a.request(ctx, "DIRECT.GET."+protocol.RoomStream(room), messageQuery{Seq: seq, Next: filter, Batch: 1})
		if err != nil {
			return 0, err
		}
		if m.Header.Get("Status") == "404" {
			continue
		}
		following, err := strconv.ParseInt(m.Header.Get("Nats-Num-Pending"), 10, 64)
		if err != nil {
			return 0, fmt.Errorf("count the jobs of room %s: %w", room, err)
		}
		count += factor * (1 + following)
	}
	return uint64(max(count, 0)), nil
}

// ackJob acknowledges a job that no worker has, which removes it from the consumer's count of redelivered messages.
func (a serverAPI) ackJob(ctx context.Context, id queueID, seq uint64) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err := a.nc.RequestWithContext(ctx, fmt.Sprintf("acked.%s.%s.1.%d.0.0.0", id.stream(), id.consumer(), seq), []byte("+ACK"))
	return err
}

// pause stops the deliveries of a queue until a time. The zero time resumes them.
func (a serverAPI) pause(ctx context.Context, id queueID, until time.Time) error {
	request := struct {
		Until time.Time `json:"pause_until,omitzero"`
	}{until}
	return a.call(ctx, "CONSUMER.PAUSE."+id.stream()+"."+id.consumer(), request, new(struct{}))
}

// update replaces the configuration of a queue. It never creates one.
func (a serverAPI) update(ctx context.Context, id queueID, config jetstream.ConsumerConfig) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err := a.js.UpdateConsumer(ctx, id.stream(), config)
	return err
}

func filtersOf(config jetstream.ConsumerConfig) []string {
	if config.FilterSubject != "" {
		return []string{config.FilterSubject}
	}
	return config.FilterSubjects
}

// finishedThrough returns the highest stream sequence up to which all of a queue's jobs are finished, that is, neither
// in progress nor due for redelivery. The ack floor alone is not enough, because it does not advance when a job reaches
// the delivery limit.
func finishedThrough(info *jetstream.ConsumerInfo) uint64 {
	if info.NumAckPending == 0 {
		return info.Delivered.Stream
	}
	return info.AckFloor.Stream
}
