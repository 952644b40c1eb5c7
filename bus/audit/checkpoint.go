package audit

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

const defaultCheckpointInterval = time.Minute

// Signer signs the checkpoints that make the audit log tamper-evident. nkeys.KeyPair implements it. SeedSigner returns an
// implementation that keeps no seed in memory.
type Signer interface {
	PublicKey() (string, error)
	Sign(input []byte) ([]byte, error)
}

// runCheckpoints schedules a signed checkpoint about once a minute if the audit log has grown. It runs until ctx is done.
func (w *Writer) runCheckpoints(ctx context.Context) {
	if w.cfg.Signer == nil {
		return
	}
	for {
		// The interval varies by a tenth either way, so that the instances take turns.
		jitter := rand.N(w.cfg.Every/5+1) - w.cfg.Every/10
		if stream.Pause(ctx, w.cfg.Every+jitter) != nil {
			return
		}
		w.prepareCheckpoint(ctx)
	}
}

// prepareCheckpoint schedules a signed checkpoint as the Writer's next block. It does nothing if checkpoints signed with
// the Writer's key already cover the newest block of every chain.
func (w *Writer) prepareCheckpoint(ctx context.Context) {
	heads, due, err := w.readHeads(ctx)
	if err != nil {
		if ctx.Err() == nil {
			w.log.Warn("the audit gets no checkpoint now", "err", err)
		}
		return
	}
	if !due {
		return
	}
	w.mu.Lock()
	w.pendingHeads = heads
	w.mu.Unlock()
	w.wakeWriter()
}

// readHeads asks the stream's leader for the head, or newest block, of every writer's chain. due is true if some head is
// not yet covered by a checkpoint signed with our key. If a known head disappears other than through the stream's size
// limit, readHeads keeps returning it, so that our signature never confirms a rewritten stream.
func (w *Writer) readHeads(ctx context.Context) (heads map[string]blockRef, due bool, err error) {
	rctx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()
	s, err := w.js.Stream(rctx, w.stream.stream)
	if err != nil {
		return nil, false, fmt.Errorf("stream %s: %w", w.stream.stream, err)
	}
	// Reading each head makes the server load megabytes of old blocks, so skip this if the stream has not changed.
	is := s.CachedInfo()
	extent := stream.Extent{Messages: is.State.Msgs, FirstSeq: is.State.FirstSeq, LastSeq: is.State.LastSeq}
	if extent == w.coveredExtent && is.State.LastTime.Equal(w.coveredAt) {
		return nil, false, nil
	}
	info, err := s.Info(rctx, jetstream.WithSubjectFilter(w.stream.chainFilter()))
	if err != nil {
		return nil, false, fmt.Errorf("stream %s: %w", w.stream.stream, err)
	}
	covered := map[string]uint64{}
	heads = map[string]blockRef{}
	size := 1 << 10
	for _, subject := range slices.Sorted(maps.Keys(info.State.Subjects)) {
		name := strings.TrimPrefix(subject, w.stream.prefix)
		if !instancePattern.MatchString(name) {
			continue
		}
		m, err := w.lastBlock(rctx, subject)
		if err != nil {
			return nil, false, err
		}
		if m == nil {
			continue
		}
		b, sig, err := decodeBlock(m.Data)
		if err != nil || b.Instance != name {
			continue // the message is not a block, and Verify reports it
		}
		size += len(name) + maxHeadSize
		if size > maxBlockSize {
			w.log.Error("the audit has more chains than a checkpoint can name", "chain", name)
			continue
		}
		heads[name] = blockRef{b.N, m.Sequence, hashOf(m.Data)}
		if sig != nil && b.Signer == w.signer && hasValidSignature(m.Data, b.Signer, sig) {
			covered[name] = max(covered[name], b.N)
			for other, ref := range b.Heads {
				covered[other] = max(covered[other], ref.N)
			}
		}
	}
	for name, known := range w.knownHeads {
		head, exists := heads[name]
		removed := !exists || head.N < known.N
		replaced := head.N == known.N && head.Hash != known.Hash
		if known.Seq >= info.State.FirstSeq && (removed || replaced) {
			w.log.Error("somebody rewrote the audit: a block is missing", "instance", name, "n", known.N, "seq", known.Seq)
			heads[name] = known
			due = true
		}
	}
	w.knownHeads = maps.Clone(heads)
	w.mu.Lock()
	defer w.mu.Unlock()
	for name, ref := range heads {
		w.covered[name] = max(w.covered[name], covered[name])
		due = due || ref.N > w.covered[name]
	}
	if !due {
		w.coveredExtent = extent
		w.coveredAt = is.State.LastTime
	}
	return heads, due, nil
}

// SeedSigner returns a Signer that uses the nkey seed in file. It reads the file for each signature and then wipes the
// seed from memory, as the NATS connections of unibus programs do.
func SeedSigner(file string) Signer { return seedSigner(file) }

type seedSigner string

func (s seedSigner) PublicKey() (string, error) {
	kp, err := bus.ReadSeed(string(s))
	if err != nil {
		return "", err
	}
	defer kp.Wipe()
	return kp.PublicKey()
}

func (s seedSigner) Sign(input []byte) ([]byte, error) {
	kp, err := bus.ReadSeed(string(s))
	if err != nil {
		return nil, err
	}
	defer kp.Wipe()
	return kp.Sign(input)
}
