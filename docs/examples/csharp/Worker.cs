// A worker over the plain gRPC protocol: takes messages from a queue, one at a time.
// Usage: dotnet run -- http://HOST:PORT queue/NAMESPACE/NAME
// After SIGTERM, it finishes the message in hand and ends.

using System.Runtime.InteropServices;
using Google.Protobuf.WellKnownTypes;
using Grpc.Core;
using Grpc.Net.Client;
using Millrace.V1;
using Outcome = Millrace.V1.Settlement.Types.Outcome;

var (server, queue) = (args[0], args[1]);
var tokenFile = Environment.GetEnvironmentVariable("MILLRACE_TOKEN_FILE")
    ?? "/var/run/secrets/millrace.dev/token";
using var stopping = new CancellationTokenSource();
using var sigterm = PosixSignalRegistration.Create(PosixSignal.SIGTERM, signal =>
{
    signal.Cancel = true;
    stopping.Cancel();
});
using var channel = GrpcChannel.ForAddress(server, new GrpcChannelOptions
{
    MaxReceiveMessageSize = 20 << 20, // a message may have 16 MiB, gRPC's default is 4
});
var consumer = new Consumer.ConsumerClient(channel);

var wait = Duration.FromTimeSpan(TimeSpan.FromSeconds(5));
var receive = new ReceiveRequest { Address = queue, MessagesMax = 1, Wait = wait };
while (!stopping.IsCancellationRequested)
{
    var received = await Call(options => consumer.ReceiveAsync(receive, options));
    foreach (var delivery in received?.Deliveries ?? [])
    {
        await Work(delivery);
    }
}

// Your work. Returning accepts the message, and InvalidDataException makes it a dead letter. After
// any other exception, it is delivered again.
static void Handle(Message order)
{
    if (order.Payload.IsEmpty)
    {
        throw new InvalidDataException("empty");
    }
    Console.WriteLine($"charged {order.Payload.ToStringUtf8()}");
}

async Task Work(Delivery delivery)
{
    var handling = Task.Run(() => Handle(delivery.Message));
    while (await Task.WhenAny(handling, Task.Delay(delivery.Lease.ToTimeSpan() / 3)) != handling)
    {
        await Settle(delivery, Outcome.Extend, "");
    }
    var error = handling.Exception?.InnerException;
    var outcome = error switch
    {
        null => Outcome.Accept,
        InvalidDataException => Outcome.Reject,
        _ => Outcome.Retry,
    };
    await Settle(delivery, outcome, error?.Message ?? "");
}

async Task Settle(Delivery delivery, Outcome outcome, string note)
{
    note = note[..Math.Min(note.Length, 250)]; // brokers take 1024 bytes
    var settlement = new Settlement { Tags = { delivery.Tag }, Outcome = outcome, Note = note };
    var request = new SettleRequest { Address = queue, Settlements = { settlement } };
    var answer = await Call(options => consumer.SettleAsync(request, options));
    foreach (var refused in answer?.Refused ?? []) // another worker may have the message
    {
        Console.Error.WriteLine($"not settled: {refused.Error.Message}");
    }
}

// Repeats a call until a broker has taken it, which is safe for all calls of a worker. Returns null
// if it fails after SIGTERM.
async Task<T?> Call<T>(Func<CallOptions, AsyncUnaryCall<T>> call) where T : class
{
    while (true)
    {
        var headers = new Metadata();
        if (File.Exists(tokenFile)) // read each time, because the kubelet replaces it
        {
            headers.Add("authorization", $"Bearer {File.ReadAllText(tokenFile).Trim()}");
        }
        try
        {
            return await call(new CallOptions(headers, DateTime.UtcNow.AddSeconds(30)));
        }
        catch (RpcException error)
            when (error.StatusCode is StatusCode.Unavailable or StatusCode.DeadlineExceeded)
        {
            if (stopping.IsCancellationRequested)
            {
                return null;
            }
            Console.Error.WriteLine($"trying again: {error.Status.Detail}");
            await Task.Delay(TimeSpan.FromSeconds(1));
        }
    }
}
