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
	"unibus.internal/bus/stream"
)

// nonceTimeout is short enough for the API to report a lost quorum within 2 s.
const nonceTimeout = 1700 * time.Millisecond

// ConsumeNonce marks a nonce of a key as used, on every node. The error is Unauthenticated if it was used before. It is
// Unavailable if that is unknown; this call may then have used up the nonce, and the client must sign again with a new
// one. It is Forbidden if members have filled their part of the bucket.
//
// It makes one create-only write. The key of the record is a hash of user and nonce, so nobody can use up another
// user's nonce. Call it only for a known user with a valid signature, or unauthenticated clients could fill the bucket.
func (s *Store) ConsumeNonce(ctx context.Context, key bus.UserKey, nonce string) error {
	id := sha256.Sum256(append(append(key[:], 0), nonce...))
	if err := s.core.chargeQuota(key, stream.Nonces, false, 1, 0); err != nil {
		return err
	}
	m := nats.NewMsg(stream.Subject(stream.Nonces, hex.EncodeToString(id[:])))
	wctx, cancel := context.WithTimeout(ctx, nonceTimeout)
	defer cancel()
	_, err := s.core.js.PublishMsg(wctx, m, jetstream.WithExpectStream(stream.Name(stream.Nonces)),
		jetstream.WithRetryAttempts(0), jetstream.WithExpectLastSequencePerSubject(0))
	var api *jetstream.APIError
	switch {
	case err == nil:
		return nil
	case stream.IsConflict(err):
		return bus.E(bus.Unauthenticated, "the nonce was used before")
	case errors.As(err, &api):
		return bus.E(bus.Unavailable, "the nonce cannot be recorded: %w", err)
	}
	return bus.E(bus.Unavailable, "no quorum: the nonce was not recorded: %w", err)
}
