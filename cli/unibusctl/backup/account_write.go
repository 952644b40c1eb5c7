package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"
)

// This file writes the streams of application accounts that the plan has chosen.

// write restores the streams. One that fails is marked in its report, and keeps no other from being restored.
func (r *accountRestorer) write(ctx context.Context) error {
	var finishing sync.WaitGroup
	for _, report := range r.report {
		w := &streamWriter{StreamReport: report, restorer: r, client: r.clients[report.Account]}
		if ctx.Err() != nil {
			break
		}
		if report.isUnfinished {
			w.record(ctx, w.resume(ctx))
		}
		if report.Action != ActionWrite {
			continue
		}
		if err := w.send(ctx); err != nil {
			w.record(ctx, err)
			continue
		}
		finishing.Wait()
		// Followers take about as long for a stream as its leader, so the next one is sent meanwhile. But whether the servers accept
		// a stream's settings can depend on which other streams they have.
		finishing.Go(func() { w.record(ctx, w.finish(ctx)) })
		if len(w.interim) > 0 {
			finishing.Wait()
		}
	}
	finishing.Wait()
	return ctx.Err()
}

// streamWriter restores one stream.
type streamWriter struct {
	*StreamReport
	restorer *accountRestorer
	client   *accountClient

	lasting fields   // the settings that differ from the backup's
	interim fields   // those that differ from these until it has its messages and consumers
	paused  []string // consumers that wait until then
	upload  *upload  // nil until the servers have begun
}

// send returns when the stream's leader has all of it.
func (w *streamWriter) send(ctx context.Context) error {
	w.restorer.logf("account %s: stream %s: %d messages", w.Account, w.Stream, w.Messages)
	consumers, err := w.placeConsumers(time.Now())
	if err != nil {
		return err
	}
	if w.isReplaced {
		if err := w.deleteIfEmpty(ctx); err != nil {
			return err
		}
	}
	nc, err := w.client.conn(ctx)
	if err != nil {
		return err
	}
	if err := w.begin(ctx, consumers); err != nil {
		return err
	}
	fitter := messageFitter{maxPayload: int(nc.MaxPayload()), keepsExpired: w.As != "" || !w.saved.settings.AllowTTL, now: time.Now()}
	err = w.restorer.backup.readMessages(w.saved, func(e entry) error {
		if len(w.saved.settings.Sources) > 0 {
			e = withoutSourceIdentity(e, w.isRestoredOrigin)
		}
		return w.upload.add(ctx, fitter.fit(w.renameSubject(e)))
	})
	if err != nil {
		return err
	}
	w.Notes = append(w.Notes, fitter.notes()...)
	return w.upload.finish(ctx)
}

func (w *streamWriter) begin(ctx context.Context, consumers []restoredConsumer) error {
	w.chooseSettings()
	for {
		config, err := w.config(w.interim)
		if err != nil {
			return err
		}
		w.upload, err = beginUpload(ctx, w.client, w.contents(), config, consumers)
		if w.upload != nil || !w.giveUpSetting(err) {
			return err
		}
	}
}

// config returns the stream's configuration with the lasting changes, and then these.
func (w *streamWriter) config(changes fields) (json.RawMessage, error) {
	all := maps.Clone(w.lasting)
	maps.Copy(all, changes)
	return withFields(w.saved.Config, all)
}

func (w *streamWriter) finish(ctx context.Context) error {
	missing, err := w.readBackWhileCopied(ctx)
	if err := cmp.Or(w.client.waitUntilRestored(ctx, w.contents(), w.consumers()), err); err != nil {
		return err
	}
	removesMessages := w.As == "" && w.saved.settings.removesMessages()
	if missing > 0 && !removesMessages {
		return fmt.Errorf("it lacks %d of the backup's %d messages", missing, w.Messages)
	}
	if err := w.endInterim(ctx); err != nil {
		return err
	}
	w.Verified = missing == 0
	if missing > 0 {
		w.Reason = describeRemoved(missing)
	}
	return nil
}

// readBackWhileCopied compares the stream with the backup as soon as it has a leader, which need not wait for the followers.
func (w *streamWriter) readBackWhileCopied(ctx context.Context) (missing uint64, err error) {
	err = retryEagerly(ctx, transferTimeout(w.contents()), func(ctx context.Context) error {
		var info streamInfo
		err := w.client.call(ctx, "STREAM.INFO."+w.name(), nil, &info)
		if err != nil || info.Cluster.Leader == "" || info.State.LastSeq < w.LastSeq {
			return errNoLeader
		}
		return nil
	})
	if err != nil {
		return 0, err
	}
	return w.restorer.compare(ctx, w.client, w.StreamReport)
}

func describeRemoved(count uint64) string {
	return fmt.Sprintf("its limits or consumers have removed %d of them since", count)
}

// resume finishes a stream that an interrupted restore has left with its interim settings.
func (w *streamWriter) resume(ctx context.Context) error {
	if _, err := w.placeConsumers(time.Now()); err != nil {
		return err
	}
	info, err := w.client.waitForLeader(ctx, w.name())
	if err != nil {
		return err
	}
	w.chooseSettings()
	if info.Config.Placement == nil {
		w.lasting["placement"] = nil
	}
	if err := w.client.waitUntilRestored(ctx, w.contents(), nil); err != nil {
		return err
	}
	return w.endInterim(ctx)
}

// endInterim lets the paused consumers go on, and gives the stream its own settings. Those come last, because they remove the mark
// by which a repeated restore knows that this is still to do.
func (w *streamWriter) endInterim(ctx context.Context) error {
	if len(w.interim) == 0 {
		return nil
	}
	err := w.unpauseConsumers(ctx)
	for isDone := false; err == nil && !isDone; {
		var config json.RawMessage
		if config, err = w.config(nil); err != nil {
			return err
		}
		err = retry(ctx, leaderTimeout, func() error {
			return w.client.send(ctx, "$JS.API.STREAM.UPDATE."+w.name(), config, nil, requestTimeout)
		})
		if isDone = !w.giveUpSetting(err); !isDone {
			err = nil
		}
	}
	if errors.Is(err, errNoResponse) { // a server answers nothing that is forbidden
		err = errors.New("no server responds, or the auth services are too old to allow it")
	}
	if err != nil {
		return fmt.Errorf("it has its messages, but not all of its settings yet: %w", err)
	}
	return nil
}

// deleteIfEmpty asks again, because much time may have passed since the plan.
func (w *streamWriter) deleteIfEmpty(ctx context.Context) error {
	isEmpty, err := w.client.isEmpty(ctx, w.name(), leaderTimeout/2)
	if err != nil || !isEmpty {
		return err
	}
	// The response may get lost with the stream's leader. The list shows whether it is gone.
	_ = w.client.call(ctx, "STREAM.DELETE."+w.name(), nil, nil)
	return retry(ctx, leaderTimeout, func() error {
		isListed, err := w.client.isListed(ctx, w.name())
		if isListed {
			return errors.New("cannot delete the empty stream")
		}
		return err
	})
}

// record puts a failure into the report.
func (w *streamWriter) record(ctx context.Context, err error) {
	if err == nil || ctx.Err() != nil {
		return
	}
	isTaken := hasCode(err, codeStreamExists)
	if w.upload != nil && !isTaken {
		// The servers leave a failed restore behind as an empty stream, which programs would take for theirs.
		_ = w.deleteIfEmpty(ctx)
	}
	w.restorer.mu.Lock()
	defer w.restorer.mu.Unlock()
	if isTaken {
		w.skip("it was made or written meanwhile, and stays as it is")
		return
	}
	w.Action = ActionFail
	w.Reason = withHint(err)
}
