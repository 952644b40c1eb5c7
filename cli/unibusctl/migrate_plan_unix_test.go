//go:build unix

package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/clierr"
)

// An interrupt ends a plan in the middle of reading. The included pipe holds it there.
func TestInterruptEndsPlan(t *testing.T) {
	dir := t.TempDir()
	conf, pipe := filepath.Join(dir, "old.conf"), filepath.Join(dir, "pipe")
	if err := errors.Join(os.WriteFile(conf, []byte("include pipe\n"), 0o600), syscall.Mkfifo(pipe, 0o600)); err != nil {
		t.Fatal(err)
	}
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	code := make(chan int)
	a, _, _ := testApp()
	a.Clock = time.Now
	go func() { code <- runCommandLine(ctx, a, []string{"migrate", "plan", conf}) }()
	writer, err := os.OpenFile(pipe, os.O_WRONLY, 0) // returns when the plan reads
	if err != nil {
		t.Fatal(err)
	}
	interrupt()
	if got := <-code; got != clierr.ExitInterrupted {
		t.Errorf("exit code %d", got)
	}
	if err := errors.Join(os.Remove(pipe), writer.Close()); err != nil {
		t.Fatal(err)
	}
}
