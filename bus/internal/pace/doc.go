// Package pace spaces out retries: delays that grow, jitter, and a sleep that can be canceled.
package pace
