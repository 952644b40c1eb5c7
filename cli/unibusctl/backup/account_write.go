package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"unibus.internal/internal/appstream"
	"unibus.internal/internal/jsapi"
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
		// The next stream is sent while this one is read back. A stream with interim settings is finished first, because whether
		// the servers accept its own settings can depend on which other streams they have.
		finishing.Go(func() { w.record(ctx, w.finish(ctx)) })
		if len(w.interim) > 0 {
			finishing.Wait()
		}
	}
	finishing.Wait()
	r.waitForFollowers(ctx)
	return ctx.Err()
}

// waitForFollowers waits until each server says that its own replicas have the restored messages. The leader's report is not
// enough: it calls its followers current even before they have begun to copy, which can take seconds.
func (r *accountRestorer) waitForFollowers(ctx context.Context) {
	if r.options.Login.Replicas == nil {
		return
	}
	var all StreamContents
	for _, report := range r.report {
		all.Bytes += report.Bytes
	}
	deadline := time.Now().Add(transferTimeout(all))
	for account, client := range r.clients {
		waiting := slices.DeleteFunc(slices.Clone(r.report), func(report *StreamReport) bool {
			return report.Account != account || report.Action != ActionWrite || report.Replicas < 2
		})
		if len(waiting) == 0 {
			continue
		}
		_ = retry(ctx, time.Until(deadline), func() error { // the streams that remain in waiting have failed
			byNode, _ := r.options.Login.Replicas(ctx, account)
			waiting = slices.DeleteFunc(waiting, func(report *StreamReport) bool {
				whole := report.countWholeReplicas(byNode)
				isDone := isReplicated(whole, report.Replicas, len(byNode))
				if isDone && whole < report.Replicas {
					report.note("it has %d of its %d replicas, until the node that does not answer is back: unibusctl cluster status", whole, report.Replicas)
				}
				return isDone
			})
			if len(waiting) > 0 {
				return errNoResponse
			}
			return nil
		})
		for _, report := range waiting {
			w := &streamWriter{StreamReport: report, restorer: r, client: client}
			w.record(ctx, fmt.Errorf("it did not reach %d replicas in time", report.Replicas))
		}
	}
}

// isReplicated reports whether enough replicas of a stream are whole: all of them, or a majority if they are all that answer.
func isReplicated(whole, replicas, answeringNodes int) bool {
	return whole >= replicas || (whole == answeringNodes && whole > replicas/2)
}

func (r *StreamReport) countWholeReplicas(byNode map[string][]appstream.Replica) (whole int) {
	for _, replicas := range byNode {
		if slices.ContainsFunc(replicas, func(held appstream.Replica) bool { return held.Name == r.name() && held.State.LastSeq >= r.LastSeq }) {
			whole++
		}
	}
	return whole
}

// streamWriter restores one stream.
type streamWriter struct {
	*StreamReport
	restorer *accountRestorer
	client   *accountClient

	lasting fields   // the settings that differ from the backup's
	interim fields   // settings that apply only until the stream has its messages and consumers
	paused  []string // consumers that are paused until the interim settings end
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
	w.continueAfterMirrors()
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
	stranded := 0
	for {
		config, err := w.config(w.interim)
		if err != nil {
			return err
		}
		began := time.Now()
		w.upload, err = beginUpload(ctx, w.client, w.contents(), config, consumers)
		if w.upload != nil {
			return err
		}
		isStranded := errors.Is(err, errNoResponse) && w.client.removeStrandedUpload(ctx, w.name(), began)
		if isStranded && stranded < MaxStrandedUploads {
			stranded++
			w.restorer.logf("account %s: stream %s: the servers have chosen a node that is down; trying again", w.Account, w.Stream)
		} else if !w.giveUpSetting(err) {
			return err
		}
	}
}

// config returns the stream's configuration with w.lasting applied, and then changes.
func (w *streamWriter) config(changes fields) (json.RawMessage, error) {
	all := maps.Clone(w.lasting)
	maps.Copy(all, changes)
	return withFields(w.saved.Config, all)
}

func (w *streamWriter) finish(ctx context.Context) error {
	if err := w.client.waitUntilRestored(ctx, w.contents(), w.consumers()); err != nil {
		return err
	}
	missing, err := w.restorer.compare(ctx, w.client, w.StreamReport)
	if err != nil {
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

// endInterim lets the paused consumers go on, and gives the stream its own settings. The settings come last, because they remove
// the mark unfinishedKey, by which a repeated restore knows that the stream is unfinished.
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
	if errors.Is(err, errNoResponse) { // a server does not respond to a forbidden request
		err = errors.New("no server responds, or the auth services are too old to allow it")
	}
	if err != nil {
		return fmt.Errorf("it has its messages, but not all of its settings yet: %w", err)
	}
	return nil
}

// deleteIfEmpty deletes the stream if it has never had a message. It checks that again, because much time may
// have passed since the plan.
func (w *streamWriter) deleteIfEmpty(ctx context.Context) error {
	isEmpty, err := w.client.isEmpty(ctx, w.name(), leaderTimeout/2)
	if err != nil || !isEmpty {
		return err
	}
	return w.client.deleteStream(ctx, w.name())
}

func (c *accountClient) deleteStream(ctx context.Context, name string) error {
	// The response may get lost with the stream's leader. The list shows whether it is gone.
	_ = c.call(ctx, "STREAM.DELETE."+name, nil, nil)
	return retry(ctx, leaderTimeout, func() error {
		isListed, err := c.isListed(ctx, name)
		if isListed {
			return errors.New("cannot delete the stream that is there")
		}
		return err
	})
}

// record puts a failure into the report.
func (w *streamWriter) record(ctx context.Context, err error) {
	if err == nil || ctx.Err() != nil {
		return
	}
	isTaken := jsapi.HasErrCode(err, jsapi.CodeStreamExists)
	if w.upload != nil && !isTaken {
		// The servers leave a failed restore behind as an empty stream, which programs would mistake for their own stream.
		_ = w.deleteIfEmpty(ctx)
	}
	w.restorer.mu.Lock()
	defer w.restorer.mu.Unlock()
	if isTaken {
		w.skip("it was made or written meanwhile, and stays as it is")
		return
	}
	w.Action = ActionFail
	w.Verified = false
	w.Reason = withHint(err)
}
