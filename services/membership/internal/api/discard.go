package api

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"time"
)

const (
	// maxDiscard limits how much of an unread body the server reads before it responds.
	maxDiscard = 32 << 20
	// discardIdleTimeout is how long discardBody waits for more of a request body before giving up, so that a stalled
	// client still gets its response.
	discardIdleTimeout = time.Second
)

// discardBody reads and drops what is left of the request body. Call it before writing a response.
//
// Responding before the body has been read resets the stream (HTTP/2) or the connection (HTTP/1.1). Many clients then
// report a transport error instead of the status, and curl --retry does not retry that. Discarding needs no memory, and
// stays within the usual time limit for a body.
func (e *exchange) discardBody() {
	r := e.r
	// A client that waits for 100 Continue has sent nothing, and a read would make it start sending.
	awaitsContinue := strings.EqualFold(r.Header.Get("Expect"), "100-continue")
	if r.ContentLength == 0 || r.ContentLength > maxDiscard || awaitsContinue {
		return
	}

	control := http.NewResponseController(e.w)
	timeLeft := e.auth.bodyTimeout - e.auth.cfg.Now().Sub(e.start)
	deadline := time.Now().Add(timeLeft)
	for bytesLeft := int64(maxDiscard); bytesLeft >= 0 && timeLeft > 0; timeLeft = time.Until(deadline) {
		_ = control.SetReadDeadline(time.Now().Add(min(timeLeft, discardIdleTimeout)))
		n, err := io.CopyN(io.Discard, r.Body, 8<<10)
		if errors.Is(err, io.EOF) {
			// On HTTP/1.1, an expired deadline would cancel later requests of this connection.
			_ = control.SetReadDeadline(time.Time{})
		}
		if err != nil {
			return
		}
		bytesLeft -= n
	}
}
