package millrace

import (
	"errors"
	"net"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"millrace.dev/client/internal/pb"
)

func TestACancelWhoseReplyIsLostDoesNotClaimThatItCameTooLate(test *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		test.Fatal(err)
	}
	var calls atomic.Int32
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		request := &pb.CancelRequest{}
		if err := stream.RecvMsg(request); err != nil {
			return err
		}
		if calls.Add(1) == 1 {
			return status.Error(codes.Unavailable, "gone")
		}
		return stream.SendMsg(&pb.CancelResponse{Missed: request.GetOffsets()})
	}))
	go func() { _ = server.Serve(listener) }()
	defer server.Stop()
	client, err := Dial("http://"+listener.Addr().String(), NoDirect())
	if err != nil {
		test.Fatal(err)
	}
	defer client.Close()
	var failure *Error
	if _, err := client.CancelOffset(test.Context(), "queue/billing", 7); !errors.As(err, &failure) ||
		failure.Applied != Unknown || calls.Load() != 2 {
		test.Fatalf("after %d calls: %v", calls.Load(), err)
	}
}
