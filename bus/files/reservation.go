package files

import (
	"context"
	"errors"
	"maps"
	"strconv"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// nats-server reserves a stream's size limit, so from level 8 on that limit follows the size of the files. Any node may change
// it at any time, without a lock. This is safe because the stream refuses writes when it is full, and a lower limit deletes
// nothing. A write that finds the stream full enlarges it and tries again.

const (
	// reservationStep is the unit in which the stream reserves space, in bytes.
	reservationStep = 64 << 20
	// reservationKey is the entry in the stream's metadata that repeats the size limit which a Store has set. If the two
	// differ, an operator has edited the stream, and their limit stays.
	reservationKey = "unibus.reserved"
	// maxGrowths limits how often one write enlarges the stream, because other uploads may take the new space first.
	maxGrowths = 4
)

// isElastic reports whether a Store may change the size limit of the stream with this configuration.
func isElastic(c jetstream.StreamConfig) bool {
	if level, err := stream.LevelOf(c); err != nil || level < stream.Level8 { // earlier releases never enlarge it
		return false
	}
	if set, ok := c.Metadata[reservationKey]; ok {
		return set == strconv.FormatInt(c.MaxBytes, 10)
	}
	return c.MaxBytes == StreamBytes
}

// withReservation returns c with a size limit of at least the given number of bytes.
func withReservation(c jetstream.StreamConfig, bytes int64) jetstream.StreamConfig {
	c.MaxBytes = (bytes + reservationStep - 1) / reservationStep * reservationStep
	c.Metadata = maps.Clone(c.Metadata)
	c.Metadata[reservationKey] = strconv.FormatInt(c.MaxBytes, 10)
	return c
}

// limit returns the largest size that the stream with this configuration may reach, in bytes. It returns 0 if only the storage
// of the nodes limits it.
func (s *Store) limit(c jetstream.StreamConfig) int64 {
	if isElastic(c) {
		return s.cfg.TotalBytes
	}
	return c.MaxBytes
}

// checkSpace reserves the space for size more bytes. It returns a bus.Conflict error if there is none.
func (s *Store) checkSpace(ctx context.Context, size int64) error {
	blobStream, err := s.js.Stream(ctx, Stream)
	if err != nil {
		return s.wrapStoreError(err, "the file cannot be stored now")
	}
	i := blobStream.CachedInfo()
	need := int64(i.State.Bytes) + size + reservedBytes
	if limit := s.limit(i.Config); limit > 0 && need > limit {
		return limitError(i.Config, limit)
	}
	if need <= i.Config.MaxBytes {
		return nil
	}
	return s.reserve(ctx, i.Config, need)
}

func limitError(c jetstream.StreamConfig, limit int64) *bus.Error {
	e := bus.E(bus.Conflict, "the cluster has no space for this file: total file storage is limited to %d MiB", limit>>20)
	switch level, _ := stream.LevelOf(c); {
	case isElastic(c):
		return e.WithHint("unibusctl room rm ROOM FILE; or ask an operator to raise UNIBUS_FILE_STORAGE on every node")
	case level < stream.Level8:
		return e.WithHint("unibusctl room rm ROOM FILE; or an operator runs unibusctl cluster rollout finish, and raises UNIBUS_FILE_STORAGE")
	}
	return e.WithHint("unibusctl room rm ROOM FILE; or ask an operator to raise max_bytes of stream %s, which was set manually", Stream)
}

// reserve sets the size limit of the stream, whose configuration is c, to at least the given number of bytes.
func (s *Store) reserve(ctx context.Context, c jetstream.StreamConfig, bytes int64) error {
	if _, err := s.js.UpdateStream(ctx, withReservation(c, bytes)); err != nil {
		return s.wrapStoreError(err, "the space for the file cannot be reserved now")
	}
	return nil
}

// publish stores one message. If the stream is full, because uploads through several nodes have shared one reservation, it
// enlarges the stream. It returns the error of the last attempt to store the message.
func (s *Store) publish(ctx context.Context, subject string, data []byte, opts ...jetstream.PublishOpt) (*jetstream.PubAck, error) {
	opts = append(opts, jetstream.WithExpectStream(Stream), jetstream.WithRetryAttempts(0))
	for growths := 0; ; growths++ {
		ack, err := s.js.Publish(ctx, subject, data, opts...)
		if !stream.IsFull(err) || growths == maxGrowths {
			return ack, err
		}
		if refusal := s.grow(ctx); refusal != nil {
			return nil, &growthError{full: err, refusal: refusal}
		}
	}
}

// grow enlarges the full stream, unless another call has just done so.
func (s *Store) grow(ctx context.Context) *bus.Error {
	s.growMu.Lock()
	defer s.growMu.Unlock()
	blobStream, err := s.js.Stream(ctx, Stream)
	if err != nil {
		return s.wrapStoreError(err, "the file cannot be stored now")
	}
	i := blobStream.CachedInfo()
	used := int64(i.State.Bytes)
	limit := s.limit(i.Config)
	switch {
	case limit > 0 && used+maxMessageSize > limit:
		return limitError(i.Config, limit)
	case !isElastic(i.Config) || used+reservedBytes <= i.Config.MaxBytes:
		return nil
	}
	var refusal *bus.Error
	_ = errors.As(s.reserve(ctx, i.Config, used+reservedBytes), &refusal)
	return refusal
}

// growthError is the error of a message that was not stored, because the stream is full and could not be enlarged.
type growthError struct {
	full    error
	refusal *bus.Error
}

func (e *growthError) Error() string { return e.refusal.Error() }
func (e *growthError) Unwrap() error { return e.full }

// releaseSpace gives back the reserved space that the files do not use.
func (s *Store) releaseSpace(ctx context.Context) error {
	blobStream, err := s.js.Stream(ctx, Stream)
	if err != nil {
		return s.wrapStoreError(err, "the blob store cannot be read now")
	}
	i := blobStream.CachedInfo()
	need := int64(i.State.Bytes) + reservedBytes
	if !isElastic(i.Config) || i.Config.MaxBytes < need+reservationStep {
		return nil
	}
	return s.reserve(ctx, i.Config, need)
}
