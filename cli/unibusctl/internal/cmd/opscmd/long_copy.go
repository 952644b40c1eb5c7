package opscmd

import (
	"context"
	"io"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file limits the command that copies a full backup off the site. All that shows of its progress is how much it has read.

// copyStallTimeout is long, because a command may read many parts ahead, and then send them over a slow link.
const copyStallTimeout = time.Hour

type uploadFunc = func(ctx context.Context, name string, file io.Reader, size int64) error

func copyWhileAdvancing(ctx context.Context, a *cmdutil.App, upload uploadFunc, name string, file io.Reader, size int64) error {
	ctx, cancel := longwork.WithLimit(longwork.WithLog(ctx, a.Infof), copyStallTimeout)
	defer cancel()
	err := upload(ctx, name, &copiedFile{ctx: ctx, file: file, left: size, sent: longwork.Counter{What: name + ": sent", Total: size}}, size)
	if err != nil && longwork.HasStalled(ctx) {
		return bus.E(bus.Unavailable, "the off-site upload stalled, so backup "+
			"%s was not copied: the upload command made no progress for at least %s", name, term.FormatDuration(copyStallTimeout)).
			WithHint("check the backup destination. The node retries the upload automatically")
	}
	return err
}

// copiedFile counts what is read from it as progress.
type copiedFile struct {
	ctx  context.Context
	file io.Reader
	left int64
	sent longwork.Counter
}

func (f *copiedFile) Read(p []byte) (int, error) {
	n, err := f.file.Read(p)
	f.sent.Add(f.ctx, int64(n))
	if f.left -= int64(n); n > 0 && f.left == 0 { // the command may only now send the file, or fetch it back
		longwork.Allow(f.ctx, streamio.TransferTimeout(f.sent.Total))
	}
	return n, err
}
