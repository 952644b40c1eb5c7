// Package rescue backs up and restores the control-plane records, such as users, rooms and memberships, which are
// stored in the NATS account CTRL. It also repairs the streams that contain them.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
package rescue
