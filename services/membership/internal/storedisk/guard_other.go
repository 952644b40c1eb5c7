//go:build !linux

package storedisk

import (
	"errors"
	"time"
)

// Guard needs Linux.
func (Records) Guard(string, int, func() time.Time) (*Exchange, error) {
	return nil, errors.ErrUnsupported
}
