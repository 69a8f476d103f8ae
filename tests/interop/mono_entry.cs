// Runs the C# sample's Main, and then ends the process at once. In about one run of a hundred on a busy machine, Mono 6.8 hangs in
// its own shutdown while it waits for a thread of its pool.

using System.Reflection;
using System.Runtime.InteropServices;

class MonoEntry
{
    [DllImport("libc")]
    static extern void _exit(int status);

    static void Main()
    {
        typeof(Program).GetMethod("Main", BindingFlags.NonPublic | BindingFlags.Static).Invoke(null, null);
        _exit(0);
    }
}
