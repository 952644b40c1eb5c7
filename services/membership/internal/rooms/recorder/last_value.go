package recorder

import (
	"context"
	"encoding/json"
	"errors"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
)

// This file reads the newest messages of a topic or a room.

// Last returns the newest message on a topic from any sender, or nil if there is none. It reads from the stream's
// leader, so it sees every acknowledged message. Errors have the code bus.Unavailable.
func (r *Recorder) Last(ctx context.Context, room bus.RoomID, topic string) (*bus.StoredMessage, error) {
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()

	m, err := r.lastBySubject(ctx, room, protocol.StoreTopic(room, topic))
	if err != nil {
		return nil, historyUnavailable(room, err)
	}
	if m == nil {
		return nil, nil
	}

	if record, _, _ := r.cfg.View.State().Room(room); record.Hidden.Has(m.Sequence) { // Hidden lists the messages that were marked for deletion
		return nil, historyUnavailable(room, errors.New("the newest message of the topic is being deleted"))
	}
	out, err := r.toStoredMessage(room, *m)
	return &out, err
}

// lastBySubject returns the last message on subject in a room's stream, or nil if there is none. It queries the stream
// leader itself, because nats.go would use a direct get, which a lagging replica may answer.
func (r *Recorder) lastBySubject(ctx context.Context, room bus.RoomID, subject string) (*stream.Message, error) {
	return r.getFromLeader(ctx, room, map[string]any{"last_by_subj": subject})
}

// getFromLeader returns the message that query selects in a room's stream, or nil if there is none. query is encoded as
// nats-server's JSApiMsgGetRequest.
func (r *Recorder) getFromLeader(ctx context.Context, room bus.RoomID, query map[string]any) (*stream.Message, error) {
	request, err := json.Marshal(query)
	if err != nil {
		return nil, err
	}
	reply, err := r.cfg.Conn.RequestWithContext(ctx, "$JS.API.STREAM.MSG.GET."+protocol.RoomStream(room), request)
	if err != nil {
		return nil, err
	}

	var response struct {
		Error   *jetstream.APIError `json:"error"`
		Message struct {
			Subject string    `json:"subject"`
			Seq     uint64    `json:"seq"`
			Header  []byte    `json:"hdrs"`
			Data    []byte    `json:"data"`
			Time    time.Time `json:"time"`
		} `json:"message"`
	}
	switch err := json.Unmarshal(reply.Data, &response); {
	case err != nil:
		return nil, err
	case response.Error != nil && response.Error.ErrorCode == jetstream.JSErrCodeMessageNotFound:
		return nil, nil
	case response.Error != nil:
		return nil, response.Error
	}

	m := response.Message
	out := &stream.Message{Subject: m.Subject, Sequence: m.Seq, At: m.Time, Data: m.Data}
	if len(m.Header) > 0 {
		out.Header, err = nats.DecodeHeadersMsg(m.Header)
	}
	return out, err
}

// startOfNewest returns the sequence number after which to read in order to get a room's newest limit messages. last is
// the room's newest sequence number.
func (r *Recorder) startOfNewest(ctx context.Context, room bus.RoomID, last uint64, skipped bus.Sequences, limit int) (uint64, error) {
	want := uint64(limit)
	low := uint64(0)
	high := skipped.StepBack(last, want) // the answer if every number that wasn't skipped has a message

	if rec, _, _ := r.cfg.View.State().Room(room); !rec.Retention.IsSparse() {
		return high, nil
	}

	// In a sparse room (a state room or a job room), most sequence numbers no longer have a message. Do a binary search
	// for a position that is followed by exactly limit messages. The first probe is at 0, because most rooms fit into
	// one page.
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()
	for after := low; low < high; after = low + (high-low)/2 {
		// Fetch one message, whose header tells how many more follow it.
		request := map[string]any{"seq": after + 1, "batch": 1, "next_by_subj": protocol.StoreSubscribe(room)}
		firstMatch, _, err := r.directGet(ctx, room, request)
		if err != nil {
			return 0, historyUnavailable(room, err)
		}
		count := uint64(len(firstMatch))
		if count > 0 {
			following, _ := strconv.ParseUint(firstMatch[0].Header.Get("Nats-Num-Pending"), 10, 64) // 0 if the header is absent
			count += following
		}

		switch {
		case count == want:
			return after, nil
		case count < want:
			high = after
		default:
			low = after + 1
		}
	}
	return high, nil
}
