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
	if w.cfg.Signer == nil { // checkpoints need a signing key
		return
	}

	for {
		// Vary the interval by up to 10 % either way, so that the instances take turns.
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
	heads, isDue, err := w.readHeads(ctx)
	if err != nil {
		if ctx.Err() == nil {
			w.log.Warn("the audit gets no checkpoint now", "err", err)
		}
		return
	}
	if !isDue {
		return
	}

	w.mu.Lock()
	w.pendingHeads = heads
	w.mu.Unlock()
	w.wakeWriter()
}

// readHeads asks the stream's leader for the head (newest block) of every writer's chain, keyed by instance name. isDue
// reports whether a checkpoint is needed, because some head isn't covered by one signed with this Writer's key.
//
// If a known head disappears other than through the stream's size limit, readHeads keeps returning it, so that the
// Writer's signature never confirms a rewritten stream.
func (w *Writer) readHeads(ctx context.Context) (heads map[string]blockRef, isDue bool, err error) {
	requestCtx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()
	s, err := w.js.Stream(requestCtx, w.stream.stream)
	if err != nil {
		return nil, false, fmt.Errorf("stream %s: %w", w.stream.stream, err)
	}
	// Reading each head makes the server load megabytes of old blocks, so skip this if the stream has not changed.
	cachedInfo := s.CachedInfo()
	extent := stream.Extent{Messages: cachedInfo.State.Msgs, FirstSeq: cachedInfo.State.FirstSeq, LastSeq: cachedInfo.State.LastSeq}
	if extent == w.coveredExtent && cachedInfo.State.LastTime.Equal(w.coveredAt) {
		return nil, false, nil
	}
	info, err := s.Info(requestCtx, jetstream.WithSubjectFilter(w.stream.chainFilter()))
	if err != nil {
		return nil, false, fmt.Errorf("stream %s: %w", w.stream.stream, err)
	}

	// Read the last message of each chain. covered collects, for each chain, the newest block that a checkpoint with
	// this Writer's key covers.
	covered := map[string]uint64{}
	heads = map[string]blockRef{}
	checkpointSize := 1 << 10 // reserve space for the checkpoint's other fields
	for _, subject := range slices.Sorted(maps.Keys(info.State.Subjects)) {
		name := strings.TrimPrefix(subject, w.stream.prefix)
		if !instancePattern.MatchString(name) {
			continue
		}

		m, err := w.lastMessage(requestCtx, subject)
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

		checkpointSize += len(name) + maxHeadSize
		if checkpointSize > maxBlockSize {
			w.log.Error("the audit has more chains than a checkpoint can name", "chain", name)
			continue
		}
		heads[name] = blockRef{b.N, m.Sequence, hashOf(m.Data)}

		// If the head is itself a checkpoint with this Writer's key, it covers itself and the heads that it lists.
		if sig != nil && b.Signer == w.signerKey && hasValidSignature(m.Data, b.Signer, sig) {
			covered[name] = max(covered[name], b.N)
			for other, ref := range b.Heads {
				covered[other] = max(covered[other], ref.N)
			}
		}
	}

	// Compare the heads with those read earlier, to detect a rewritten stream. N is a block's number in its chain. A
	// head before the stream's first sequence was removed by the size limit.
	for name, known := range w.knownHeads {
		head, exists := heads[name]
		removed := !exists || head.N < known.N
		replaced := head.N == known.N && head.Hash != known.Hash
		if known.Seq >= info.State.FirstSeq && (removed || replaced) {
			w.log.Error("somebody rewrote the audit: a block is missing", "instance", name, "n", known.N, "seq", known.Seq)
			heads[name] = known
			isDue = true
		}
	}
	w.knownHeads = maps.Clone(heads)

	w.mu.Lock()
	defer w.mu.Unlock()
	for name, ref := range heads {
		w.covered[name] = max(w.covered[name], covered[name])
		isDue = isDue || ref.N > w.covered[name]
	}

	if !isDue {
		w.coveredExtent = extent
		w.coveredAt = cachedInfo.State.LastTime
	}
	return heads, isDue, nil
}

// SeedSigner returns a Signer that uses the nkey seed in file. It reads the file for each signature and then wipes the
// seed from memory, as the NATS connections of unibus do.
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
