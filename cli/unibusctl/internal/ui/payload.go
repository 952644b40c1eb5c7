package ui

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/streamclient"
	"unibus.internal/internal/wording"
)

// displayText returns a payload's text in a form that is safe to show. If that differs from the text, exact is the
// unchanged text, for copying. The text must be valid UTF-8, or JSON would change it.
func displayText(text string) (shown, exact string) {
	shown = wording.Printable(text)
	if shown == text {
		return shown, ""
	}
	return shown, text
}

// payloadRequest names a message that a page shows.
type payloadRequest struct {
	streamRequest
	Seq     uint64    `json:"seq"`
	Subject string    `json:"subject"`
	At      time.Time `json:"at"` // tells the message from one with the same sequence in a recreated stream
}

// readWholePayload returns the unchanged bytes of a stored message, for downloading.
func readWholePayload(ctx context.Context, r *streamReader, in payloadRequest) ([]byte, error) {
	query := streamclient.Query{From: in.Seq}
	if !r.MayBrowse() {
		query = streamclient.Query{LastOn: in.Subject}
	}

	m, err := r.Get(ctx, query)
	if err != nil {
		return nil, err
	}
	if m == nil || m.Seq != in.Seq || !m.Time.Equal(in.At) {
		return nil, bus.E(bus.NotFound, "message %d has been removed or replaced since this page was loaded", in.Seq)
	}
	return append([]byte{}, m.Data...), nil // an empty payload is encoded as "" instead of null
}
