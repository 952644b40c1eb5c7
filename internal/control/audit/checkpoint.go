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

	"unibus.internal/bus/wire/userfile"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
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
		if tick.Pause(ctx, w.cfg.Every+jitter) != nil {
			return
		}
		w.prepareCheckpoint(ctx)
	}
}

// prepareCheckpoint schedules a signed checkpoint as the Writer's next block. It does nothing if checkpoints signed with
// the Writer's key already cover the newest block of every chain.
func (w *Writer) prepareCheckpoint(ctx context.Context) {
	heads, isDue, err := w.refreshHeads(ctx)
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

// refreshHeads collects what the next checkpoint should sign, and reports whether one is due. Each writer of the audit
// log has a hash chain of blocks, and a checkpoint is a signed block that lists the newest block (head) of every chain.
//
// heads is keyed by the writer's instance name, and is read from the stream's leader. isDue is true if this Writer's
// key hasn't signed one of the heads yet, or if a head has vanished. The Writer remembers what it has read, for
// comparison in the next call.
func (w *Writer) refreshHeads(ctx context.Context) (heads map[string]blockRef, isDue bool, err error) {
	requestCtx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()
	s, err := w.js.Stream(requestCtx, w.stream.stream)
	if err != nil {
		return nil, false, fmt.Errorf("stream %s: %w", w.stream.stream, err)
	}
	// Stop if the stream looks just as it did the last time that no checkpoint was due. That is worth checking, because
	// reading each head makes the server load megabytes of old blocks.
	cachedInfo := s.CachedInfo()
	extent := stream.Extent{Messages: cachedInfo.State.Msgs, FirstSeq: cachedInfo.State.FirstSeq, LastSeq: cachedInfo.State.LastSeq}
	if extent == w.idleExtent && cachedInfo.State.LastTime.Equal(w.idleLastTime) {
		return nil, false, nil
	}
	info, err := s.Info(requestCtx, jetstream.WithSubjectFilter(w.stream.chainFilter()))
	if err != nil {
		return nil, false, fmt.Errorf("stream %s: %w", w.stream.stream, err)
	}

	heads, signedUpTo, err := w.readHeads(requestCtx, slices.Sorted(maps.Keys(info.State.Subjects)))
	if err != nil {
		return nil, false, err
	}

	// In a rewritten stream, sign the old heads rather than what is there now. Verifiers then see that the stream
	// contradicts the checkpoint, instead of a signature that approves the tampering.
	for name, previous := range vanishedHeads(w.previousHeads, heads, info.State.FirstSeq) {
		w.log.Error("somebody rewrote the audit: a block is missing", "instance", name, "n", previous.N, "seq", previous.Seq)
		heads[name] = previous
		isDue = true
	}
	w.previousHeads = maps.Clone(heads)

	// Merge the signatures that were found into the Writer's running record. A checkpoint is due if any head is newer
	// than that.
	w.mu.Lock()
	defer w.mu.Unlock()
	for name, ref := range heads {
		w.covered[name] = max(w.covered[name], signedUpTo[name])
		isDue = isDue || ref.N > w.covered[name]
	}

	// Enable the shortcut at the top until the stream changes.
	if !isDue {
		w.idleExtent = extent
		w.idleLastTime = cachedInfo.State.LastTime
	}
	return heads, isDue, nil
}

// readHeads reads the newest block (head) of the chain on each of subjects, for as many chains as fit into a
// checkpoint. signedUpTo has the number of each chain's newest block that those heads show to be signed with this
// Writer's key. Both maps are keyed by instance name.
func (w *Writer) readHeads(ctx context.Context, subjects []string) (heads map[string]blockRef, signedUpTo map[string]uint64, err error) {
	heads = map[string]blockRef{}
	signedUpTo = map[string]uint64{}
	checkpointSize := 1 << 10 // reserve space for the checkpoint's other fields
	for _, subject := range subjects {
		name := strings.TrimPrefix(subject, w.stream.prefix)
		if !instancePattern.MatchString(name) {
			continue
		}

		m, err := w.lastMessage(ctx, subject)
		if err != nil {
			return nil, nil, err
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

		// If the head is itself a checkpoint with this Writer's key, its signature covers that block and the heads that
		// it lists.
		if sig != nil && b.Signer == w.signerKey && hasValidSignature(m.Data, b.Signer, sig) {
			signedUpTo[name] = max(signedUpTo[name], b.N)
			for other, ref := range b.Heads {
				signedUpTo[other] = max(signedUpTo[other], ref.N)
			}
		}
	}
	return heads, signedUpTo, nil
}

// vanishedHeads returns the heads in previous that are gone or have changed in current, although the size limit hasn't
// removed them: the stream begins at firstSeq. (N is a block's number in its chain, and Seq is its stream sequence.)
func vanishedHeads(previous, current map[string]blockRef, firstSeq uint64) map[string]blockRef {
	vanished := map[string]blockRef{}
	for name, old := range previous {
		head, exists := current[name]
		isRemoved := !exists || head.N < old.N
		isReplaced := head.N == old.N && head.Hash != old.Hash
		if old.Seq >= firstSeq && (isRemoved || isReplaced) {
			vanished[name] = old
		}
	}
	return vanished
}

// SeedSigner returns a Signer that uses the nkey seed in file. It reads the file for each signature and then wipes the
// seed from memory, as the NATS connections of unibus do.
func SeedSigner(file string) Signer { return seedSigner(file) }

type seedSigner string

func (s seedSigner) PublicKey() (string, error) {
	kp, err := userfile.ReadSeed(string(s))
	if err != nil {
		return "", err
	}
	defer kp.Wipe()
	return kp.PublicKey()
}

func (s seedSigner) Sign(input []byte) ([]byte, error) {
	kp, err := userfile.ReadSeed(string(s))
	if err != nil {
		return nil, err
	}
	defer kp.Wipe()
	return kp.Sign(input)
}
