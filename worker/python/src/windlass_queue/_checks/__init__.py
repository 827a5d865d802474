"""Development checks, which look for mistakes in handlers. A production worker never imports this package."""
