package files

import (
	"context"
	"errors"
	"maps"
	"strconv"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// nats-server reserves a stream's whole size limit, so that limit follows the size of the files. Any node may change it
// at any time, without a lock. This is safe because the stream rejects writes when it is full, and a lower limit deletes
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

// supportsAutoResize reports whether a Store may change the size limit of the file stream, whose configuration is c. It may
// not if an operator has set the limit manually.
func supportsAutoResize(c jetstream.StreamConfig) bool {
	if level, err := stream.LevelOf(c); err != nil || level < stream.Level8 { // Bootstrap hasn't raised its level yet
		return false
	}

	// A Store records each limit that it sets in the metadata, so a different limit is an operator's. Without such a
	// record, the limit must still be the initial one.
	if limitSetByStore, ok := c.Metadata[reservationKey]; ok {
		return limitSetByStore == strconv.FormatInt(c.MaxBytes, 10)
	}
	return c.MaxBytes == StreamBytes
}

// withSizeLimit returns c with a size limit of at least the given number of bytes.
func withSizeLimit(c jetstream.StreamConfig, bytes int64) jetstream.StreamConfig {
	c.MaxBytes = (bytes + reservationStep - 1) / reservationStep * reservationStep
	c.Metadata = maps.Clone(c.Metadata)
	c.Metadata[reservationKey] = strconv.FormatInt(c.MaxBytes, 10)
	return c
}

// sizeLimit returns the largest size that the stream with this configuration may reach, in bytes. It returns 0 if only the storage
// of the nodes limits it.
func (s *Store) sizeLimit(config jetstream.StreamConfig) int64 {
	if supportsAutoResize(config) {
		return s.cfg.TotalBytes
	}
	return config.MaxBytes
}

// checkSpace makes sure that the file stream has space for size more bytes, and enlarges it if necessary. It returns a
// bus.Conflict error if that would exceed the storage limit.
func (s *Store) checkSpace(ctx context.Context, size int64) error {
	blobStream, err := s.js.Stream(ctx, Stream)
	if err != nil {
		return s.wrapStoreError(err, "the file cannot be stored now")
	}

	info := blobStream.CachedInfo()
	need := int64(info.State.Bytes) + size + headroomBytes
	if limit := s.sizeLimit(info.Config); limit > 0 && need > limit {
		return limitError(info.Config, limit)
	}
	if need <= info.Config.MaxBytes {
		return nil
	}
	return s.reserve(ctx, info.Config, need)
}

// limitError returns the error for a file that would exceed the total storage limit, in bytes. The hint depends on
// where that limit is set, which the stream's configuration c shows.
func limitError(c jetstream.StreamConfig, limit int64) *bus.Error {
	e := bus.E(bus.Conflict, "the cluster has no space for this file: total file storage is limited to %d MiB", limit>>20)
	if supportsAutoResize(c) {
		return e.WithHint("unibusctl room rm ROOM FILE; or ask an operator to raise UNIBUS_FILE_STORAGE on every node")
	}
	return e.WithHint("unibusctl room rm ROOM FILE; or ask an operator to raise max_bytes of stream %s, which was set manually", Stream)
}

// reserve sets the size limit of the stream, whose configuration is c, to at least the given number of bytes.
func (s *Store) reserve(ctx context.Context, c jetstream.StreamConfig, bytes int64) error {
	if _, err := s.js.UpdateStream(ctx, withSizeLimit(c, bytes)); err != nil {
		return s.wrapStoreError(err, "the space for the file cannot be reserved now")
	}
	return nil
}

// publish stores one message in the file stream. The stream may be full because uploads through several nodes relied on
// the same reserved space. In that case, publish enlarges it and retries, up to maxGrowths times.
func (s *Store) publish(ctx context.Context, subject string, data []byte, opts ...jetstream.PublishOpt) (*jetstream.PubAck, error) {
	opts = append(opts, jetstream.WithExpectStream(Stream), jetstream.WithRetryAttempts(0))
	for growths := 0; ; growths++ {
		ack, err := s.js.Publish(ctx, subject, data, opts...)
		if !stream.IsFull(err) || growths == maxGrowths {
			return ack, err
		}
		if growErr := s.grow(ctx); growErr != nil {
			return nil, &growthError{publishErr: err, growErr: growErr}
		}
	}
}

// grow enlarges the file stream after a write found it full. It does nothing if another call has just enlarged it, or
// if its size is fixed. It returns an error if the storage limit is reached or a request fails.
func (s *Store) grow(ctx context.Context) *bus.Error {
	s.growMu.Lock()
	defer s.growMu.Unlock()

	blobStream, err := s.js.Stream(ctx, Stream)
	if err != nil {
		return s.wrapStoreError(err, "the file cannot be stored now")
	}

	info := blobStream.CachedInfo()
	used := int64(info.State.Bytes)
	limit := s.sizeLimit(info.Config)
	switch {
	case limit > 0 && used+maxMessageSize > limit:
		return limitError(info.Config, limit)
	case !supportsAutoResize(info.Config) || used+headroomBytes <= info.Config.MaxBytes:
		return nil
	}

	var reserveErr *bus.Error
	_ = errors.As(s.reserve(ctx, info.Config, used+headroomBytes), &reserveErr) // reserve returns either nil or a *bus.Error
	return reserveErr
}

// growthError is the error of a message that was not stored, because the stream is full and could not be enlarged.
type growthError struct {
	publishErr error
	growErr    *bus.Error
}

func (e *growthError) Error() string { return e.growErr.Error() }
func (e *growthError) Unwrap() error { return e.publishErr }

// releaseSpace shrinks the file stream's size limit, which nats-server reserves on disk, to what the files need. It
// does nothing if that would free less than one reservationStep, or if the limit is fixed.
func (s *Store) releaseSpace(ctx context.Context) error {
	blobStream, err := s.js.Stream(ctx, Stream)
	if err != nil {
		return s.wrapStoreError(err, "the blob store cannot be read now")
	}

	info := blobStream.CachedInfo()
	need := int64(info.State.Bytes) + headroomBytes
	if !supportsAutoResize(info.Config) || info.Config.MaxBytes < need+reservationStep {
		return nil
	}
	return s.reserve(ctx, info.Config, need)
}
