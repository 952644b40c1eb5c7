package gateway

import (
	"context"
	"encoding/json"
	"maps"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
)

// maxSubjectBytes limits the subjects in one response, and leaves half of a message for the rest. The server's own pages have
// 100,000 subjects, which no message holds.
const maxSubjectBytes = 512 << 10

// streamInfo returns the server's JSON description of a room's stream. It shortens a list of subjects that is too long
// for one message.
func (g *Gateway) streamInfo(ctx context.Context, room bus.RoomID, request streamInfoRequest) (info json.RawMessage, err error) {
	if request.DeletedDetails {
		if request.DeletedDetails, err = g.hasDeletedToList(ctx, room); err != nil {
			return nil, err
		}
	}

	err = g.callAPI(ctx, "STREAM.INFO."+protocol.RoomStream(room), request, &info)
	if err != nil || request.SubjectsFilter == "" || len(info) <= maxSubjectBytes {
		return info, err
	}
	return shortenSubjectPage(info)
}

// hasDeletedToList reports whether to ask the server for a list of the room's deleted messages. It returns an error if
// that list would include numbers that a restore has skipped, because the server would crash while making it.
//
// The answer can't become outdated: a restore replaces only an empty stream, which has nothing to list.
func (g *Gateway) hasDeletedToList(ctx context.Context, room bus.RoomID) (bool, error) {
	var info jetstream.StreamInfo
	if err := g.callAPI(ctx, "STREAM.INFO."+protocol.RoomStream(room), streamInfoRequest{}, &info); err != nil {
		return false, err
	}
	if info.State.Msgs > 0 && stream.Skipped(info.Config).Last() > info.State.FirstSeq {
		return false, badRequest("deleted_details is not available, because a restore of room %s has skipped too many sequence numbers to list", room)
	}
	return info.State.NumDeleted > 0, nil
}

// shortenSubjectPage truncates the subjects in a STREAM.INFO response to maxSubjectBytes. It keeps the first ones in
// the server's order, and lowers the page's limit to their number, so that clients ask for the next page.
func shortenSubjectPage(info json.RawMessage) (json.RawMessage, error) {
	var response, state map[string]json.RawMessage
	var subjects map[string]uint64
	if err := json.Unmarshal(info, &response); err != nil {
		return nil, err
	}
	if err := json.Unmarshal(response["state"], &state); err != nil || state["subjects"] == nil {
		return info, err
	}
	if err := json.Unmarshal(state["subjects"], &subjects); err != nil {
		return nil, err
	}

	const bytesAroundSubject = 24 // quotes, separators and the count
	size := 0
	for _, subject := range slices.Sorted(maps.Keys(subjects)) {
		size += len(subject) + bytesAroundSubject
		if size > maxSubjectBytes {
			delete(subjects, subject)
		}
	}

	var err error
	if state["subjects"], err = json.Marshal(subjects); err != nil {
		return nil, err
	}
	if response["state"], err = json.Marshal(state); err != nil {
		return nil, err
	}
	if response["limit"], err = json.Marshal(len(subjects)); err != nil {
		return nil, err
	}
	return json.Marshal(response)
}
