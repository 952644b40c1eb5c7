package supervisor

import (
	"errors"
	"io"
	"os"
)

// NewInput returns an unnamed file that contains data, for Command.Stdin. With a pipe, a command could mistake part of
// the input for all of it if this process were killed. The error is a *StartError.
func NewInput(data []byte) (*os.File, error) {
	f, err := createMemoryFile()
	if err != nil {
		f, err = createTempFile()
	}
	if err != nil {
		return nil, &StartError{err}
	}

	if _, err = f.Write(data); err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return nil, &StartError{errors.Join(err, f.Close())}
	}
	return f, nil
}

// createTempFile creates a temporary file and unlinks it, so that it disappears when it is closed.
func createTempFile() (*os.File, error) {
	f, err := os.CreateTemp("", "unibus-exec-")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
