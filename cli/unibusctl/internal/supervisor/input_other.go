//go:build !linux

package supervisor

import (
	"errors"
	"os"
)

func createMemoryFile() (*os.File, error) { return nil, errors.ErrUnsupported }
