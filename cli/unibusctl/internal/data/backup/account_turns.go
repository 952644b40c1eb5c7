package backup

import (
	"context"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/jsapi"
)

// This file reads several streams of an account at once. The backup stores them one after the other, so each stream
// buffers its messages in memory until it is its turn to write.

// maxBufferedBytes is the size above which a stream waits for its turn instead of buffering.
const maxBufferedBytes = streamio.MaxSmallStreamBytes

// streamSaver copies one stream.
type streamSaver struct {
	*accountSaver
	listed    jsapi.StreamInfo
	consumers listedConsumers

	turn          <-chan struct{} // closed when the preceding streams have been written
	hasTurn       bool
	buffered      [][]byte
	bufferedBytes int
}

// saveConcurrently backs up several streams at once, and waits until all are done. They write to the backup in the
// given order. It stops early if a write fails.
func (s *accountSaver) saveConcurrently(ctx context.Context, savers []*streamSaver) {
	if s.writeErr != nil {
		return
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	limiter := newTransferLimiter()

	// Each saver's turn begins when the previous saver closes its channel. The first can start immediately.
	turn := make(chan struct{})
	close(turn)
	for _, saver := range savers {
		release := limiter.acquire(ctx, int64(saver.listed.State.Bytes))
		if ctx.Err() != nil {
			break
		}

		next := make(chan struct{})
		saver.turn = turn
		turn = next
		go func() {
			defer close(next)
			defer release()
			saver.saveStream(ctx)
			if saver.hasFailedToWrite() {
				cancel()
			}
		}()
	}

	<-turn
}

func (s *streamSaver) hasFailedToWrite() bool { return s.hasTurn && s.writeErr != nil }

// beginAttempt starts a new attempt to copy a stream of the given size, and drops anything buffered by an earlier
// attempt.
//
// Streams are copied in parallel, but take turns to write to the backup, and buffer their messages until then. The
// records carry an attempt number, so that a reader can discard those of a failed attempt. Each stream gets a new
// number when its turn begins.
func (s *streamSaver) beginAttempt(bytes int64) {
	s.buffered = nil
	s.bufferedBytes = 0

	// If neither case applies, nothing has been written yet, so the number that comes with the turn is enough.
	switch {
	case s.hasTurn: // an earlier attempt may have written records, so this one needs a new number
		s.attempt++
	case bytes > maxBufferedBytes: // too large to buffer
		s.waitForTurn()
	}
}

// waitForTurn waits until the preceding streams have been written to the backup, and then writes this stream's buffered
// messages.
func (s *streamSaver) waitForTurn() {
	if s.hasTurn {
		return
	}

	<-s.turn
	s.hasTurn = true
	s.attempt++ // gives this stream's records their own attempt number in the backup

	for _, block := range s.buffered {
		_ = s.write(keyMessages, block) // the error is kept in writeErr
	}
	s.buffered = nil
}

// writeMessages writes a block of messages to the backup. Until it is this stream's turn, it buffers the block instead,
// or waits if the buffer is full.
func (s *streamSaver) writeMessages(block []byte) error {
	if !s.hasTurn && s.bufferedBytes < maxBufferedBytes {
		s.buffered = append(s.buffered, block)
		s.bufferedBytes += len(block)
		return nil
	}
	s.waitForTurn()
	return s.write(keyMessages, block)
}
