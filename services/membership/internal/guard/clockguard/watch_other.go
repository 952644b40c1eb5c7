//go:build !linux

package clockguard

import (
	"context"
	"errors"
	"log/slog"
)

// Watch needs Linux.
func (Guard) Watch(context.Context, int, *slog.Logger) error { return errors.ErrUnsupported }
