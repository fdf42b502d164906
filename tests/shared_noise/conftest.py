from tests.support.privacy.sharing import sharing

__all__ = ["sharing"]
