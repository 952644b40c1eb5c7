package stream

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/tick"
)

const (
	// firstLookupTimeout is the timeout of Bootstrap's first stream lookup. It is short because a request sent while
	// JetStream has no leader is never answered.
	firstLookupTimeout = 700 * time.Millisecond
	// requestTimeout is the longest timeout of one request.
	requestTimeout = 5 * time.Second
	// bootstrapRetryInterval is the pause before the next attempt to create the streams.
	bootstrapRetryInterval = 500 * time.Millisecond
)

// Bootstrap creates the missing control-plane streams and verifies the existing ones. Three replicas need three
// servers, so on a first start it waits for the third. It calls progress whenever the reason for waiting changes. It
// returns a bus.Unavailable error once timeout has elapsed.
//
// Bootstrap never changes an existing stream. If a setting differs, it returns a bus.Conflict error that names the
// stream and the setting. It never replaces a lost stream with an empty one, which would hide the loss: see LostError.
func Bootstrap(ctx context.Context, nc *nats.Conn, timeout time.Duration, progress func(string)) error {
	js := JetStream(nc)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	lastReason := ""
	for lookupTimeout := firstLookupTimeout; ; {
		err := bootstrapOnce(ctx, js, lookupTimeout)
		if err == nil || bus.CodeOf(err) == bus.Conflict {
			return err
		}

		if err.Error() != lastReason && ctx.Err() == nil {
			lastReason = err.Error()
			progress(lastReason)
		}
		switch {
		case !errors.Is(err, context.DeadlineExceeded):
			_ = tick.Pause(ctx, bootstrapRetryInterval)
		case awaitControlPlane(ctx, js): // the server may just be slow, rather than have been without a leader
			lookupTimeout = min(2*lookupTimeout, requestTimeout)
		}
		if ctx.Err() != nil {
			return bus.E(bus.Unavailable, "buckets are not ready after %s: %s", timeout, cmp.Or(lastReason, err.Error()))
		}
	}
}

// awaitControlPlane reports whether the elections of the control-plane streams end soon. The wait is short, so that Bootstrap
// notices if the obstacle changes.
func awaitControlPlane(ctx context.Context, js jetstream.JetStream) bool {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	var names []string
	for _, definition := range NewestLevel.Definitions() {
		names = append(names, definition.Name)
	}
	AwaitElections(ctx, js, names...)
	return ctx.Err() == nil
}

// bootstrapOnce makes one attempt to create the missing control-plane streams, at the cluster's storage format level,
// and to verify the existing ones.
func bootstrapOnce(ctx context.Context, js jetstream.JetStream, lookupTimeout time.Duration) error {
	lookupCtx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	level, err := ClusterLevel(lookupCtx, js)
	if err != nil {
		return err
	}

	// Streams are created in this order, so a missing one is lost if a later one exists.
	definitions := level.Definitions()
	for i, want := range definitions {
		if err := checkNotLost(ctx, js, want.Name, definitions[i+1:], lookupTimeout); err != nil {
			return err
		}
		current, err := Ensure(ctx, js, want, lookupTimeout)
		if err != nil {
			return err
		}

		// Check uses the level that the stream itself has, because an operator may be raising the cluster's level
		// right now.
		if err := Check(current); err != nil {
			return err
		}
	}
	return nil
}

// checkNotLost returns an error if the named stream was lost. A stream is considered lost if it is missing while one of
// the streams in later, which are always created after it, exists. Each lookup waits at most lookupTimeout, as in Ensure.
func checkNotLost(
	ctx context.Context, js jetstream.JetStream, name string, later []jetstream.StreamConfig, lookupTimeout time.Duration,
) error {
	exists := func(name string) (bool, error) {
		lookupCtx, cancel := context.WithTimeout(ctx, lookupTimeout)
		defer cancel()
		_, err := js.Stream(lookupCtx, name)
		if errors.Is(err, jetstream.ErrStreamNotFound) {
			return false, nil
		}
		if err != nil {
			return false, bus.E(bus.Unavailable, "waiting for a quorum of servers: stream %s: %w", name, err)
		}
		return true, nil
	}

	if found, err := exists(name); found || err != nil {
		return err
	}
	for _, laterStream := range later {
		found, err := exists(laterStream.Name)
		if err != nil {
			return err
		}
		if !found {
			continue
		}
		// Look again, because another node may have created both streams since the first lookup.
		lookupCtx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		if _, err := Find(lookupCtx, js, name); errors.Is(err, jetstream.ErrStreamNotFound) {
			return LostError(name)
		}
		return nil
	}
	return nil
}

// LostError returns the error for a control-plane (account CTRL) stream that should exist but is missing. The caller must
// first confirm the absence with Find.
func LostError(name string) *bus.Error {
	return bus.E(bus.Conflict, "stream %s does not exist any more", name).WithHint("unibusctl --direct cluster repair %s --dry-run", name)
}

// Ensure creates a stream unless it exists, and returns its actual configuration, which the caller must verify. The lookup
// times out after lookupTimeout so that the caller can retry soon, because a request sent while JetStream has no leader is
// never answered. All errors have the code bus.Unavailable.
func Ensure(
	ctx context.Context, js jetstream.JetStream, want jetstream.StreamConfig, lookupTimeout time.Duration,
) (current jetstream.StreamConfig, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	lookupCtx, cancelLookup := context.WithTimeout(ctx, lookupTimeout)
	defer cancelLookup()

	s, err := js.Stream(lookupCtx, want.Name)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		s, err = js.CreateStream(ctx, want)
	}

	var apiErr *jetstream.APIError
	switch {
	case err == nil:
		return s.CachedInfo().Config, nil
	case errors.As(err, &apiErr) && apiErr.ErrorCode == jsapi.CodeNoPeers:
		return current, bus.E(bus.Unavailable, "waiting for node 3/3 (first start): %w", err)
	case errors.As(err, &apiErr) && apiErr.ErrorCode == errNameInUse:
		// Another node created it after our lookup. The next attempt verifies it.
		return current, bus.E(bus.Unavailable, "another node is creating stream %s: %w", want.Name, err)
	default:
		return current, bus.E(bus.Unavailable, "waiting for a quorum of servers: stream %s: %w", want.Name, err)
	}
}

// nats-server's error codes, from its errors.json.
const (
	errNameInUse         = 10058
	errWrongLastSeq      = 10071
	errWrongLastSeqAny   = 10164
	errDuplicateInFlight = 10158 // another write with this message ID is in progress
	errStoreFailed       = 10077
)

// IsConflict reports whether the server rejected a compare-and-set because somebody else wrote first. Nothing was
// stored then.
func IsConflict(err error) bool {
	var api *jetstream.APIError
	return errors.As(err, &api) && (api.ErrorCode == errWrongLastSeq || api.ErrorCode == errWrongLastSeqAny)
}

// IsDuplicateInFlight reports whether the server rejected a write because another one with the same message ID is in progress. The
// outcome of that other write is unknown.
func IsDuplicateInFlight(err error) bool {
	var api *jetstream.APIError
	return errors.As(err, &api) && api.ErrorCode == errDuplicateInFlight
}

// LastSequence extracts the stream's last sequence number from err, if err is the server's rejection of a compare-and-set
// on the whole stream. The number includes messages that have been assigned a sequence but are not stored yet.
func LastSequence(err error) (seq uint64, known bool) {
	var apiErr *jetstream.APIError
	if errors.As(err, &apiErr) && apiErr.ErrorCode == errWrongLastSeq {
		_, text, _ := strings.Cut(apiErr.Description, ": ") // the description is "wrong last sequence: N"
		seq, err = strconv.ParseUint(text, 10, 64)
		return seq, err == nil
	}
	return 0, false
}

// IsFull reports whether err means that the server rejected a write because the stream has reached its byte limit. It also
// checks the error text, because the same error code has other causes.
func IsFull(err error) bool {
	var api *jetstream.APIError
	return errors.As(err, &api) && api.ErrorCode == errStoreFailed && strings.Contains(api.Description, "maximum bytes")
}

const (
	// maxRecordSize is the size in bytes of the largest record. A stream with less free space is considered full.
	maxRecordSize = 64 << 10
	// minLimitIncrease is the smallest amount, in bytes, by which RaiseLimits raises a stream's size limit.
	minLimitIncrease = 1 << 20
)

// RaiseLimits increases the size limit of each full control-plane stream by a quarter, or by 1 MiB if the account's
// limit allows no more. It calls onRaised for each raised stream, with sizes in bytes. It needs the operator's (ops)
// credentials. It returns a bus.Conflict error if the account has no space left, and a bus.Unavailable error if a
// stream doesn't answer.
func RaiseLimits(ctx context.Context, nc *nats.Conn, onRaised func(name string, oldLimit, to int64)) error {
	js := JetStream(nc)
	for _, health := range HealthOfAll(ctx, nc) {
		switch {
		case health.Absent: // report it as unavailable, because the cluster works again once the stream is back
			e := LostError(health.Stream)
			e.Code = bus.Unavailable
			return e
		case health.Replicas == 0: // the stream didn't answer, so even its replica count is unknown
			return health.Err
		case health.LimitBytes == 0 || health.Bytes+maxRecordSize <= health.LimitBytes: // not full
			continue
		}

		s, err := js.Stream(ctx, health.Stream)
		if err != nil {
			return bus.E(bus.Unavailable, "stream %s: %w", health.Stream, err)
		}

		config := s.CachedInfo().Config
		from := config.MaxBytes
		for _, increase := range []int64{max(from/4, minLimitIncrease), minLimitIncrease} {
			config.MaxBytes = from + increase
			if _, err = js.UpdateStream(ctx, config); err == nil {
				onRaised(health.Stream, from, config.MaxBytes)
				break
			}
		}
		if err != nil {
			return bus.E(bus.Conflict, "stream %s is full, and its limit cannot be raised: %w", health.Stream, err).
				WithHint("raise STORAGE_GB in nodes.env by 8, then: unibusctl deploy stage ... --yes, and on each node: systemctl reload unibus-nats")
		}
	}
	return nil
}

// Delete removes a stream with its content. It returns nil if the stream does not
// exist.
func Delete(ctx context.Context, nc *nats.Conn, name string) error {
	js := JetStream(nc)
	var err error
	// Only the stream's leader answers the request, and a stuck (frozen) stream has none. Such a stream is deleted
	// without a response. So retry after a timeout: the next attempt then finds that the stream is gone.
	const maxAttempts = 5
	for range maxAttempts {
		attemptCtx, cancel := context.WithTimeout(ctx, APITimeout)
		err = js.DeleteStream(attemptCtx, name)
		cancel()
		if err == nil || errors.Is(err, jetstream.ErrStreamNotFound) {
			return nil
		}
	}
	return bus.E(bus.Unavailable, "stream %s cannot be deleted: %w", name, err).WithHint("unibusctl cluster status")
}

// JetStream returns the JetStream API of a connection. Requests without a deadline
// get a timeout of 5 s.
func JetStream(nc *nats.Conn) jetstream.JetStream {
	js, _ := jetstream.New(nc, jetstream.WithDefaultTimeout(5*time.Second)) // fails for wrong options only
	return js
}
