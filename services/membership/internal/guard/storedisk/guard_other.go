//go:build !linux

package storedisk

import (
	"errors"
	"time"
)

// Guard returns errors.ErrUnsupported, because it needs Linux.
func (Records) Guard(string, int, func() time.Time) (*Exchange, error) {
	return nil, errors.ErrUnsupported
}
