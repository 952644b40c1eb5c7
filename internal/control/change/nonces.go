package change

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// nonceTimeout is the timeout for storing a used nonce. It is short enough for the API to report a lost quorum within 2 s.
const nonceTimeout = 1700 * time.Millisecond

// nonceTTL repeats the bucket's max_age on each record. The server applies max_age from the front of the stream, so one record
// that a wrong clock has dated in the future would otherwise keep all later ones, until the bucket is full.
const nonceTTL = 5 * time.Minute

// ConsumeNonce marks a request nonce of the user with the given key as used, cluster-wide. It returns a
// bus.Unauthenticated error if the nonce was used before, and bus.Forbidden if non-admin users have filled their share
// of the bucket. It returns bus.Unavailable if the outcome is unknown; the nonce may then be used up, and the client
// must sign again with a new one.
//
// Call it only for a known user with a valid signature, or unauthenticated clients could fill the bucket.
func (s *Store) ConsumeNonce(ctx context.Context, key bus.UserKey, nonce string) error {
	// The record's key is a hash of user and nonce, so nobody can use up another user's nonce.
	id := sha256.Sum256(append(append(key[:], 0), nonce...))
	if err := s.core.chargeQuota(key, stream.Nonces, false /* exempt */, 1 /* records */, 0 /* size */); err != nil {
		return err
	}

	// Make one create-only write, which fails if the key exists.
	msg := nats.NewMsg(stream.Subject(stream.Nonces, hex.EncodeToString(id[:])))
	writeCtx, cancel := context.WithTimeout(ctx, nonceTimeout)
	defer cancel()
	_, err := s.core.js.PublishMsg(writeCtx, msg, jetstream.WithExpectStream(stream.Name(stream.Nonces)),
		jetstream.WithMsgTTL(nonceTTL), jetstream.WithRetryAttempts(0), jetstream.WithExpectLastSequencePerSubject(0))

	var apiErr *jetstream.APIError
	switch {
	case err == nil:
		return nil
	case stream.IsConflict(err):
		return bus.E(bus.Unauthenticated, "the nonce was used before")
	case errors.As(err, &apiErr):
		return bus.E(bus.Unavailable, "the nonce cannot be recorded: %w", err)
	}
	return bus.E(bus.Unavailable, "no quorum: the nonce was not recorded within the time limit: %w", err).
		WithReason(bus.ReasonNoQuorum)
}
