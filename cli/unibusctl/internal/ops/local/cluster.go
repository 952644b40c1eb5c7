package local

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/doctor"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/internal/tick"
)

const (
	profileName  = "local"
	pollInterval = 100 * time.Millisecond
)

// Options holds what every command needs.
type Options struct {
	Dir  string // empty: see defaultDir
	Rand io.Reader
	Live doctor.OpenLiveFunc
	Log  *operation.Log // the cluster sets its Reach; may be nil
}

// Cluster is the local cluster in one directory, which need not exist yet. It is not safe for concurrent use.
type Cluster struct {
	Directory

	state         state
	lockFile      *os.File
	programs      map[Service]string // the path of each service's binary; set by FindPrograms
	startRefusals map[string]error   // by node: why the disk or clock check kept this command from starting its server
}

// Open returns the local cluster in o.Dir, or in the default directory. The cluster need not exist yet, and nothing is
// changed on disk.
func Open(console dialog.Console, o Options) (c *Cluster, err error) {
	if runtime.GOOS != "linux" {
		return nil, bus.E(bus.Invalid, "nodes run only on Linux, but this computer runs %s. "+
			"Run the cluster in a container or on another machine, and join it from here",
			runtime.GOOS).WithHint("unibusctl help one-machine")
	}

	if o.Dir == "" {
		o.Dir = defaultDir(console.Getenv)
	}
	if o.Dir == "" {
		return nil, clierr.Usagef("the cluster needs a directory: set --dir DIR, or HOME")
	}
	if o.Dir, err = filepath.Abs(o.Dir); err != nil {
		return nil, err
	}

	c = &Cluster{Console: console, Options: o}
	if os.Geteuid() != 0 && localfile.Exists(c.Dir) { // root may inspect a service user's cluster, and move it to separate hosts
		if err := c.checkOwner(); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// Poll calls condition every pollInterval until it returns nil. If ctx is canceled first, it returns the cause together
// with the condition's last error.
func Poll(ctx context.Context, condition func() error) error {
	var lastErr error
	for {
		err := condition()
		if err == nil {
			return nil
		}
		if ctx.Err() == nil || lastErr == nil { // prefer an earlier error, because this call may just have been canceled
			lastErr = err
		}
		if tick.Pause(ctx, pollInterval) != nil {
			return fmt.Errorf("%w: %w", context.Cause(ctx), lastErr)
		}
	}
}

// pollUnlessFailed is like Poll, but gives up as soon as checkFailed returns an error, which it returns as failure.
// timeoutErr is set if ctx is canceled before condition has returned nil.
func pollUnlessFailed(ctx context.Context, checkFailed, condition func() error) (failure, timeoutErr error) {
	timeoutErr = Poll(ctx, func() error {
		failure = checkFailed()
		if failure != nil {
			return nil // stop polling
		}
		return condition()
	})
	return failure, timeoutErr
}
