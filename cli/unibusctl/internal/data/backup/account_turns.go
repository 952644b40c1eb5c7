package backup

import (
	"context"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/jsapi"
)

// This file reads several streams of an account at once. A backup has them one after the other, so each keeps its messages in memory
// until it is its turn.

// maxHeldBytes is the size from which a stream waits for its turn.
const maxHeldBytes = streamio.MaxSmallStream

// streamSaver copies one stream.
type streamSaver struct {
	*accountSaver
	listed    jsapi.StreamInfo
	consumers listedConsumers

	turn      <-chan struct{} // closed when the streams before it are written
	hasTurn   bool
	held      [][]byte
	heldBytes int
}

func (s *accountSaver) saveTogether(ctx context.Context, savers []*streamSaver) {
	if s.writeErr != nil {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	down := newTransferLimiter()
	turn := make(chan struct{})
	close(turn)
	for _, saver := range savers {
		leave := down.acquire(ctx, saver.listed.State.Bytes)
		if ctx.Err() != nil {
			break
		}
		next := make(chan struct{})
		saver.turn = turn
		turn = next
		go func() {
			defer close(next)
			defer leave()
			if saver.saveStream(ctx); saver.hasFailedToWrite() {
				cancel()
			}
		}()
	}
	<-turn
}

func (s *streamSaver) hasFailedToWrite() bool { return s.hasTurn && s.writeErr != nil }

// beginAttempt drops what is held of an earlier attempt.
func (s *streamSaver) beginAttempt(bytes int64) {
	s.held = nil
	s.heldBytes = 0
	switch {
	case s.hasTurn:
		s.attempt++
	case bytes > maxHeldBytes:
		s.takeTurn()
	}
}

func (s *streamSaver) takeTurn() {
	if s.hasTurn {
		return
	}
	<-s.turn
	s.hasTurn = true
	s.attempt++
	for _, block := range s.held {
		_ = s.write(keyMessages, block) // writeErr has the error
	}
	s.held = nil
}

func (s *streamSaver) writeMessages(block []byte) error {
	if !s.hasTurn && s.heldBytes < maxHeldBytes {
		s.held = append(s.held, block)
		s.heldBytes += len(block)
		return nil
	}
	s.takeTurn()
	return s.write(keyMessages, block)
}
