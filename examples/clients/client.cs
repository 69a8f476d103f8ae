// A client for C# that resumes from its cursor. See examples/clients/README.md.

using System;
using System.IO;
using System.Net.WebSockets;
using System.Text;
using System.Threading;
using System.Threading.Tasks;

class Program
{
    static string cursor = "all";

    static void Main()
    {
        while (true)
        {
            try { if (Join().GetAwaiter().GetResult() >= 4400) return; }
            catch (WebSocketException error) { Console.Error.WriteLine(error.Message); }
            Thread.Sleep(new Random().Next(5000));
        }
    }

    // Returns the close code.
    static async Task<int> Join()
    {
        using (var ws = new ClientWebSocket())
        {
            var none = CancellationToken.None;
            ws.Options.AddSubProtocol("wrs.cursor");
            ws.Options.SetRequestHeader("Authorization", "Bearer TOKEN");
            await ws.ConnectAsync(new Uri("ws://127.0.0.1:8080/channels/room:lobby/connect?since=" + cursor), none);
            await ws.SendAsync(new ArraySegment<byte>(Encoding.UTF8.GetBytes("hello")), WebSocketMessageType.Text, true, none);
            var buffer = new ArraySegment<byte>(new byte[4096]);
            var frame = new MemoryStream();
            while (true)
            {
                var part = await ws.ReceiveAsync(buffer, none);
                if (part.MessageType == WebSocketMessageType.Close) return (int)part.CloseStatus;
                frame.Write(buffer.Array, 0, part.Count);
                if (!part.EndOfMessage) continue;
                var lines = Encoding.UTF8.GetString(frame.ToArray()).Split(new[] { '\n' }, 2);
                frame.SetLength(0);
                if (lines[0].StartsWith("!")) { Console.Error.WriteLine(lines[0]); continue; }
                cursor = lines[0];
                Console.WriteLine(lines[1]);
            }
        }
    }
}
