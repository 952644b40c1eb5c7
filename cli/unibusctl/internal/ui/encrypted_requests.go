package ui

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"unibus.internal/bus"
)

// encryptedTargetHeader carries a request's real path and query, encrypted and in base64. The body is then encrypted
// too.
const encryptedTargetHeader = "Encrypted-Target"

// decryptRequest decrypts the URL and body of a request that web/encrypt.js has encrypted. It returns r unchanged if
// the request isn't encrypted.
//
// The encryption hides requests from whoever takes over the port after this process exits. It needs no authentication
// tag: the session authenticates the request, and nobody can get between the page and a process that is still
// listening.
func decryptRequest(r *http.Request, key []byte) (*http.Request, error) {
	header := r.Header.Get(encryptedTargetHeader)
	if header == "" {
		return r, nil
	}

	target, err := decryptTarget(header, key)
	if err != nil || !strings.HasPrefix(target.Path, r.URL.Path) { // the visible path must be a prefix of the real one
		return nil, bus.E(bus.Invalid, "the browser's request wasn't encrypted with the key of this unibusctl ui process")
	}

	plain := r.Clone(r.Context())
	plain.URL = target
	if r.ContentLength == 0 {
		return plain, nil
	}

	body, err := decrypt(r.Body, key)
	if err != nil {
		return nil, bus.E(bus.Invalid, "invalid request: %w", err)
	}
	plain.Body = io.NopCloser(body) // the HTTP server closes r.Body
	return plain, nil
}

// decryptTarget decodes the request's real path and query from the value of encryptedTargetHeader.
func decryptTarget(header string, key []byte) (*url.URL, error) {
	plain, err := decrypt(base64.NewDecoder(base64.StdEncoding, strings.NewReader(header)), key)
	if err != nil {
		return nil, err
	}
	target, err := io.ReadAll(plain)
	if err != nil {
		return nil, err
	}
	return url.ParseRequestURI(string(target))
}

// decrypt reads the initial AES-CTR counter block from r, and returns a reader that decrypts the rest.
func decrypt(r io.Reader, key []byte) (io.Reader, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	counter := make([]byte, aes.BlockSize)
	if _, err := io.ReadFull(r, counter); err != nil {
		return nil, fmt.Errorf("cannot read the start of the encrypted upload: %w", err)
	}
	return cipher.StreamReader{S: cipher.NewCTR(block, counter), R: r}, nil
}
