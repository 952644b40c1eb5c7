package streamio

import (
	"context"
	"slices"
	"time"

	"unibus.internal/internal/jsapi"
)

// This file removes what a failed upload has left. Programs would mistake it for their own stream.

// cleanupTimeout limits the removal after an interrupt. The next run finds what is left.
const cleanupTimeout = 5 * time.Second

func (w *Writer) abort(ctx context.Context, u *upload) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	// The next two requests get no response if the server is gone, so they get only part of the time.
	_ = w.Client.send(ctx, u.subject, nil, nil, cleanupTimeout/4) // otherwise it would wait some seconds for more
	var info jsapi.StreamInfo
	err := w.Client.send(ctx, "$JS.API.STREAM.INFO."+w.name(), nil, &info, cleanupTimeout/4)
	if w.hasOnlyUploaded(info, err, u.isWhole) {
		_ = w.Client.DeleteStream(ctx, w.name()) // the upload's own error counts
	}
}

// hasOnlyUploaded reports whether the stream of a failed upload can have no message from elsewhere. info and err are the response to a
// request about it. A stream takes no messages before its whole archive has arrived.
func (w *Writer) hasOnlyUploaded(info jsapi.StreamInfo, err error, isWhole bool) bool {
	switch {
	case jsapi.HasErrCode(err, jsapi.CodeStreamNotFound):
		return true
	case err != nil, info.Cluster.Leader == "":
		return !isWhole
	}
	return info.State.LastSeq == 0 || (w.isMarked(info.Config) && info.State.LastSeq <= w.LastSeq)
}

// RemoveStranded deletes the writer's stream after it has become unreachable, as when the node that got the upload is gone. It does so
// only if the stream still takes no messages, and reports whether it has.
func (w *Writer) RemoveStranded(ctx context.Context) bool {
	if !w.mayHaveBegun || w.own().With(w.Interim).IsSelfDriven() {
		return false
	}
	var closed Listing // the servers know the subjects also of a stream that does not answer
	err := w.Client.Query(ctx, "STREAM.LIST", jsapi.Fields{"subject": UnusedSubject(w.name())}, &closed)
	isOwn := func(s jsapi.StreamInfo) bool { return s.Config.Name == w.name() && w.isMarked(s.Config) }
	isClosed := slices.Contains(closed.Missing, w.name()) || slices.ContainsFunc(closed.Streams, isOwn)
	return err == nil && isClosed && w.Client.DeleteStream(ctx, w.name()) == nil
}
