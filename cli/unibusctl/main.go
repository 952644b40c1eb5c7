// Command unibusctl manages a unibus cluster: its application accounts, users, rooms, nodes and keys.
//
// Commands use these exit codes:
//
//	0    success
//	1    rejected or failed, for example because a username, room ID or key is invalid
//	2    usage: unknown command or flag, missing or extra argument; nothing was done
//	3    the cluster is unavailable or hasn't confirmed the change (no quorum, or a timeout); try again
//	4    a user was removed, but knows working secrets that are neither ended nor kept
//	130  interrupted (SIGINT, SIGTERM, SIGHUP)
//
// Commands named "check" are for monitoring systems. Their exit codes are 0 OK, 1
// WARNING, 2 CRITICAL and 3 UNKNOWN. Data goes to stdout, messages for people go to
// stderr.
package main

import (
	"context"
	"crypto/rand"
	"os"
	"os/signal"
	"syscall"
	"time"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

var version string // set by the linker

func main() {
	if os.Getenv("GOMEMLIMIT") == "" {
		limitMemory()
	}

	ctx := context.Background()
	if !signal.Ignored(syscall.SIGHUP) { // with nohup the command continues
		// SIGHUP means that the terminal was closed. The shell and the kernel may both send it, so never restore its
		// default action, which would kill the command before it has removed its temporary files and processes.
		ctx, _ = signal.NotifyContext(ctx, syscall.SIGHUP)
	}

	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	// The first SIGINT or SIGTERM cancels ctx and restores their default action, so a second one ends a command that
	// ignores ctx.
	context.AfterFunc(ctx, stop)

	a := &cmdutil.App{
		In: os.Stdin, Out: term.NewScreen(os.Stdout), Err: term.NewScreen(os.Stderr),
		Env: os.Getenv, Clock: time.Now, Version: version, Rand: rand.Reader, Environ: os.Environ(),
	}

	ctx, endLogins := remote.ShareLogins(ctx) // all calls to a node share one ssh connection
	code := runCommandLine(ctx, a, os.Args[1:])
	endLogins()
	os.Exit(code)
}
