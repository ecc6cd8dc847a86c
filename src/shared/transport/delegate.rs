//! Passes the calls of tokio's I/O traits on to an inner stream.

/// Implements the listed methods of `AsyncRead` or `AsyncWrite` by those of a field.
#[macro_export]
macro_rules! delegate_io {
    ($field:ident: $($method:ident),+) => {
        $($crate::delegate_io!(@$method $field);)+
    };
    (@read $field:ident) => {
        $crate::delegate_io!(@poll $field.poll_read(buf: &mut tokio::io::ReadBuf<'_>) -> ());
    };
    (@write $field:ident) => {
        $crate::delegate_io!(@poll $field.poll_write(bytes: &[u8]) -> usize);
    };
    (@write_vectored $field:ident) => {
        $crate::delegate_io!(@poll $field.poll_write_vectored(slices: &[std::io::IoSlice<'_>]) -> usize);

        fn is_write_vectored(&self) -> bool {
            self.$field.is_write_vectored()
        }
    };
    (@flush $field:ident) => {
        $crate::delegate_io!(@poll $field.poll_flush() -> ());
    };
    (@shutdown $field:ident) => {
        $crate::delegate_io!(@poll $field.poll_shutdown() -> ());
    };
    (@poll $field:ident.$method:ident($($argument:ident: $type:ty)?) -> $output:ty) => {
        fn $method(
            mut self: std::pin::Pin<&mut Self>,
            cx: &mut std::task::Context<'_>,
            $($argument: $type)?
        ) -> std::task::Poll<std::io::Result<$output>> {
            std::pin::Pin::new(&mut self.$field).$method(cx, $($argument)?)
        }
    };
}
