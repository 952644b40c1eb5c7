package ui

import (
	"crypto/aes"
	"crypto/cipher"
	"errors"
	"fmt"
	"io"
	"os"
)

// spoolFile buffers an upload in a temporary file, because the upload's digest must be signed before its first byte is sent.
// The upload may be meant for an encrypted room, so the file is encrypted with a key that only this process has.
type spoolFile struct {
	cipher.StreamReader
	file *os.File
	key  cipher.Block
}

// newSpoolFile copies body to a temporary file, encrypted with key, and returns it ready for reading from the start.
func newSpoolFile(body io.Reader, key []byte) (*spoolFile, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, fmt.Errorf("cannot buffer the upload: %w", err)
	}

	f, err := os.CreateTemp("", "unibus-*")
	if err != nil {
		return nil, fmt.Errorf("cannot buffer the upload: %w", err)
	}
	_ = os.Remove(f.Name()) // fails on Windows while the file is open, so close tries again

	s := &spoolFile{file: f, key: block}
	if err := s.fill(body); err != nil {
		s.close()
		return nil, fmt.Errorf("cannot buffer the upload: %w", err)
	}
	return s, nil
}

// fill encrypts body into the file, and goes back to its start.
func (s *spoolFile) fill(body io.Reader) error {
	if _, err := io.Copy(cipher.StreamWriter{S: s.stream(), W: s.file}, body); err != nil {
		return err
	}
	_, err := s.Seek(0, io.SeekStart)
	return err
}

// stream returns a new cipher stream for the file, positioned at its start. A zero IV is safe, because each file has its own
// key.
func (s *spoolFile) stream() cipher.Stream { return cipher.NewCTR(s.key, make([]byte, aes.BlockSize)) }

// Seek supports only rewinding to the start, which is all that an upload needs.
func (s *spoolFile) Seek(offset int64, whence int) (int64, error) {
	if offset != 0 || whence != io.SeekStart {
		return 0, errors.ErrUnsupported
	}
	s.StreamReader = cipher.StreamReader{S: s.stream(), R: s.file}
	return s.file.Seek(0, io.SeekStart)
}

func (s *spoolFile) close() {
	_ = s.file.Close()
	_ = os.Remove(s.file.Name())
}
