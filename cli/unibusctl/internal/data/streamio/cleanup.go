package streamio

import (
	"context"
	"slices"
	"time"

	"unibus.internal/internal/natsd/jsapi"
)

// This file removes the streams that failed uploads leave behind, because applications would mistake them for their
// own.

// cleanupTimeout limits the cleanup after an interrupt. The next run finds anything that is left.
const cleanupTimeout = 5 * time.Second

// abortUpload ends a failed upload and deletes the partly written stream, unless it may contain messages from another
// source. It runs even if ctx is canceled. mayBeComplete is true if the server may have the end of the archive.
func (w *Writer) abortUpload(ctx context.Context, chunkSubject string, mayBeComplete bool) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	// The next two requests get no response if the server is gone, so each may use only part of the timeout. The empty
	// chunk ends the upload. Without it, the server would wait several seconds for more data.
	_ = w.Client.send(ctx, chunkSubject, nil, nil, cleanupTimeout/4)

	var info jsapi.StreamInfo
	err := w.Client.send(ctx, "$JS.API.STREAM.INFO."+w.name(), nil, &info, cleanupTimeout/4)
	if w.hasOnlyUploadedMessages(info, err, mayBeComplete) {
		_ = w.Client.DeleteStream(ctx, w.name()) // the caller reports the upload's error instead
	}
}

// hasOnlyUploadedMessages reports whether the stream of a failed upload is certain to contain nothing but uploaded
// messages, so that it is safe to delete. info and infoErr are the result of a STREAM.INFO request for the stream.
// mayHaveWholeArchive is true if the upload got as far as sending the end of its archive.
func (w *Writer) hasOnlyUploadedMessages(info jsapi.StreamInfo, infoErr error, mayHaveWholeArchive bool) bool {
	switch {
	case jsapi.HasErrCode(infoErr, jsapi.CodeStreamNotFound):
		return true
	case infoErr != nil, info.Cluster.Leader == "":
		// The stream's state is unknown, but it can't accept messages until its whole archive has arrived.
		return !mayHaveWholeArchive
	}

	// The stream must be empty, or be marked as this writer's unfinished work and have no messages beyond w.LastSeq,
	// the last one to be uploaded.
	return info.State.LastSeq == 0 || (w.isMarkedUnfinished(info.Config) && info.State.LastSeq <= w.LastSeq)
}

// RemoveStranded deletes the writer's stream after it has become unreachable, for example because the node that
// received the upload is down. An unfinished upload is "closed": the stream listens only on a placeholder subject, so
// it can't contain an application's messages. Only a closed stream is deleted. The result reports whether the stream
// was deleted.
func (w *Writer) RemoveStranded(ctx context.Context) bool {
	// Give up if the writer created no stream, or if the stream gets messages from a mirror, source or schedule, which
	// a placeholder subject doesn't stop.
	if !w.mayHaveUploaded || w.finalConfig().With(w.Interim).IsSelfDriven() {
		return false
	}

	// List the streams on the placeholder subject. The servers know a stream's subjects even if it doesn't respond, and
	// then list its name under Missing.
	var closedStreams Listing
	err := w.Client.Query(ctx, "STREAM.LIST", jsapi.Fields{"subject": UnusedSubject(w.name())}, &closedStreams)
	isThisUpload := func(s jsapi.StreamInfo) bool { return s.Config.Name == w.name() && w.isMarkedUnfinished(s.Config) }
	isClosed := slices.Contains(closedStreams.Missing, w.name()) || slices.ContainsFunc(closedStreams.Streams, isThisUpload)
	return err == nil && isClosed && w.Client.DeleteStream(ctx, w.name()) == nil
}
