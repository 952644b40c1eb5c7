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
	"unibus.internal/bus/stream"
)

// This file reads the newest messages of a topic or a room.

// Last returns the newest message on a topic from any sender, or nil if there is none. It reads from the stream's
// leader, so it sees every acknowledged message. Errors have the code bus.Unavailable.
func (r *Recorder) Last(ctx context.Context, room bus.RoomID, topic string) (*bus.StoredMessage, error) {
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()
	m, err := r.lastBySubject(ctx, room, bus.StoreTopic(room, topic))
	if err != nil {
		return nil, historyUnavailable(room, err)
	}
	if m == nil {
		return nil, nil
	}
	if rec, _, _ := r.cfg.View.State().Room(room); rec.Hidden.Has(m.Sequence) {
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
	reply, err := r.cfg.Conn.RequestWithContext(ctx, "$JS.API.STREAM.MSG.GET."+bus.RoomStream(room), request)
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

// startOfNewest returns the sequence after which to read in order to get a room's newest limit messages, ending at
// last. In a state room or a job room, most sequences no longer have a message, so it
// uses a binary search.
func (r *Recorder) startOfNewest(ctx context.Context, room bus.RoomID, last uint64, limit int) (uint64, error) {
	want := uint64(limit)
	low := uint64(0)
	high := last - min(last, want)
	if rec, _, _ := r.cfg.View.State().Room(room); !rec.Retention.IsSparse() {
		return high, nil
	}
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()
	for after := low; low < high; after = low + (high-low)/2 { // begins with 0, because most rooms fit into a page
		request := map[string]any{"seq": after + 1, "batch": 1, "next_by_subj": bus.StoreSubscribe(room)}
		first, _, err := r.directGet(ctx, room, request)
		if err != nil {
			return 0, historyUnavailable(room, err)
		}
		count := uint64(len(first))
		if count > 0 {
			following, _ := strconv.ParseUint(first[0].Header.Get("Nats-Num-Pending"), 10, 64) // absent: none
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
