package millrace

import (
	"errors"
	"fmt"
	"sync/atomic"
)

var (
	errGoexit      = errors.New("the handler has ended its goroutine without returning")
	errUncommitted = errors.New("the handler returned, but its commit has not succeeded")
)

// commitState is what the commits of a handler have done with its message.
type commitState struct {
	isInCommit     atomic.Bool // a commit was given the message, so only its success acknowledges it
	isCommitted    atomic.Bool
	mayCommitLater atomic.Bool // the last commit has failed for a temporary reason
}

// result returns the handler's error, or one for a commit that the handler has begun and not completed.
func (state *commitState) result(err error) error {
	if err == nil && state.isInCommit.Load() && !state.isCommitted.Load() {
		return errUncommitted
	}
	return err
}

// runHandler calls a handler in a new goroutine, and passes its result to `ended`. A panic or runtime.Goexit becomes an
// error.
func runHandler(handler func() error, ended func(error)) {
	go func() {
		err := errGoexit
		defer func() {
			if cause := recover(); cause != nil {
				err = fmt.Errorf("panic: %v", cause)
			}
			ended(err)
		}()
		err = handler()
		// The methods of a nil pointer in the error may panic. That has to happen here, where it is recovered.
		_ = errors.As(err, new(retry))
		_ = errors.As(err, new(rejection))
	}()
}
